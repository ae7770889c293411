//! The stand-in for Qdrant as a program; see [`rehearsal::standin`].

fn main() -> std::process::ExitCode {
    rehearsal::standin::main()
}
