//! Gives back the memory that a backup has used. Left alone, glibc keeps it in one heap for each thread.

/// Has all threads share the one heap that [`give_back`] can shrink. Call it before the first thread starts.
pub(crate) fn share() {
    // SAFETY: it sets a number in the allocator. If that is refused, only more memory is kept.
    #[cfg(target_env = "gnu")]
    #[allow(unsafe_code, reason = "the crate nix does not offer this call")]
    unsafe {
        nix::libc::mallopt(nix::libc::M_ARENA_MAX, 1);
    }
}

/// Returns the free pages of the heap to the kernel.
pub(crate) fn give_back() {
    // SAFETY: it takes the allocator's lock and touches only what is free.
    #[cfg(target_env = "gnu")]
    #[allow(unsafe_code, reason = "the crate nix does not offer this call")]
    unsafe {
        nix::libc::malloc_trim(0);
    }
}
