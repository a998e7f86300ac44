//! The `mooseng` binary: all cluster roles and operator commands.

/// glibc's allocator gets slower as a metadata server's state grows.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() {
    mooseng_machine::stderr::explain_panics();
    mooseng_machine::exit(mooseng::cli::run(std::env::args_os()))
}
