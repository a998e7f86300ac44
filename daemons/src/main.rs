//! The `mooseng` binary: all cluster roles and operator commands.

fn main() -> std::process::ExitCode {
    mooseng::cli::run(std::env::args_os())
}
