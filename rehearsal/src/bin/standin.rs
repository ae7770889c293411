//! The Qdrant stand-in as an executable; see [`rehearsal::standin`].

fn main() -> std::process::ExitCode {
    rehearsal::standin::main()
}
