//! The `mooseng` binary: all cluster roles and operator commands.

/// glibc's allocator gets slower as a metadata server's state grows.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    mooseng::cli::run(std::env::args_os())
}
