//! Empty. `porcupine-rs` depends on `criterion`, and so on twenty more crates, although only its benchmarks use it.
