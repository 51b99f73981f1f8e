//! The binary's entry point.

fn main() -> std::process::ExitCode {
    chronik_agent::main()
}
