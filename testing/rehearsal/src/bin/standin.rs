//! The Qdrant stand-in as an executable; see [`standin`].

fn main() -> std::process::ExitCode {
    standin::main()
}
