//! Sets the search depth. By default `cargo test` runs a tenth of the random schedules and searches one step less deep.
//! `MODEL_LONG=1` runs everything, and `MODEL_DEEP=1` runs ten times as many schedules in larger worlds.

/// Whether to search larger worlds.
pub fn deep() -> bool {
    std::env::var_os("MODEL_DEEP").is_some()
}

/// Whether to run the full search.
pub fn long() -> bool {
    deep() || std::env::var_os("MODEL_LONG").is_some()
}

/// Scales a number of schedules to the configured depth.
pub fn schedules(all: u64) -> u64 {
    match long() {
        _ if deep() => all * 10,
        true => all,
        false => all / 10,
    }
}
