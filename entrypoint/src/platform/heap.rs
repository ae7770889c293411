//! Returns the memory used by a backup to the OS. By default glibc retains freed memory in per-thread arenas.

/// Makes all threads share one arena, which [`trim`] can shrink. Call it before the first thread starts.
pub(crate) fn use_single_arena() {
    // SAFETY: mallopt only sets an allocator parameter. If it fails, the process just retains more memory.
    #[cfg(target_env = "gnu")]
    #[allow(unsafe_code, reason = "the crate nix does not offer this call")]
    unsafe {
        nix::libc::mallopt(nix::libc::M_ARENA_MAX, 1);
    }
}

/// Returns the free pages of the heap to the kernel.
pub(crate) fn trim() {
    // SAFETY: malloc_trim takes the allocator's lock and touches only free memory.
    #[cfg(target_env = "gnu")]
    #[allow(unsafe_code, reason = "the crate nix does not offer this call")]
    unsafe {
        nix::libc::malloc_trim(0);
    }
}
