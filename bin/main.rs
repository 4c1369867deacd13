//! The `annulus` program. All of it is in `lib.rs`.

fn main() -> std::process::ExitCode {
    annulus::main()
}
