//! Has no code. Its dependencies enable every feature that any crate of the workspace or its tests enables.
//!
//! Cargo unifies features only among the packages that a command selects. Each crate has this one as a dev-dependency,
//! so `cargo test --package NAME`, `cargo test` and `cargo rehearse` share one build. The image does not depend on it.
//! `ci/tests/integration/shared_build.rs` names what is missing.
