//! `cargo rehearse`: see [`rehearsal::cli`].

fn main() -> std::process::ExitCode {
    rehearsal::cli::main()
}
