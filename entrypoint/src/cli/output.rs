//! Macros for printing a command's output. Unlike the standard macros, they do not panic on a closed pipe (as with `|
//! head`).

use std::fmt::Arguments;
use std::io::{self, ErrorKind, Write};

/// Like `print!`.
macro_rules! out {
    ($($arg:tt)*) => { $crate::cli::output::to_stdout(format_args!($($arg)*)) };
}

/// Like `println!`.
macro_rules! outln {
    ($($arg:tt)*) => { $crate::cli::output::to_stdout(format_args!("{}\n", format_args!($($arg)*))) };
}

/// Like `eprintln!`.
macro_rules! errln {
    ($($arg:tt)*) => { $crate::cli::output::to_stderr(format_args!($($arg)*)) };
}

pub(super) use {errln, out, outln};

/// Writes to standard output. After a broken pipe the command continues, so that its exit code still reports the
/// result. Any other error ends the process, so that a script does not mistake truncated output for a complete result.
pub(super) fn to_stdout(text: Arguments<'_>) {
    let mut stdout = io::stdout().lock();
    match stdout.write_fmt(text).and_then(|()| stdout.flush()) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            errln!("entrypoint: cannot write to standard output: {error}");
            std::process::exit(super::FAILURE.into());
        }
        _ => {}
    }
}

pub(super) fn to_stderr(line: Arguments<'_>) {
    // Ignore the error: if standard error is not writable, there is nowhere to report it.
    let _ = writeln!(io::stderr(), "{line}");
}
