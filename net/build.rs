//! Compiles `proto/` with protox, so protoc is not needed. Generates prost's types for package `mooseng.v1`,
//! our service traits, handlers and clients, and one module of re-exports per .proto file.

#[path = "build/modules.rs"]
mod modules;
#[path = "build/noted.rs"]
mod noted;
#[path = "build/services.rs"]
mod services;

use std::error::Error;
use std::fs;
use std::path::PathBuf;

const FILES: &[&str] = &[
    "mooseng/v1/admin.proto",
    "mooseng/v1/audit.proto",
    "mooseng/v1/backup.proto",
    "mooseng/v1/buckets.proto",
    "mooseng/v1/chunk.proto",
    "mooseng/v1/cluster.proto",
    "mooseng/v1/drain.proto",
    "mooseng/v1/groups.proto",
    "mooseng/v1/slot_moves.proto",
    "mooseng/v1/history.proto",
    "mooseng/v1/hosts.proto",
    "mooseng/v1/exports.proto",
    "mooseng/v1/feed.proto",
    "mooseng/v1/keys.proto",
    "mooseng/v1/level.proto",
    "mooseng/v1/metadata.proto",
    "mooseng/v1/metalogger.proto",
    "mooseng/v1/namespace.proto",
    "mooseng/v1/raft.proto",
    "mooseng/v1/recovery.proto",
    "mooseng/v1/regions.proto",
    "mooseng/v1/rpc.proto",
    "mooseng/v1/slots.proto",
    "mooseng/v1/support.proto",
    "mooseng/v1/telemetry.proto",
    "mooseng/v1/upgrade.proto",
    "mooseng/v1/views.proto",
];

#[allow(clippy::disallowed_methods, reason = "a build script reads and writes files on the builder's disk")]
fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=proto");
    println!("cargo::rerun-if-changed=build");
    let out = PathBuf::from(std::env::var_os("OUT_DIR").ok_or("cargo sets OUT_DIR")?);
    let mut compiler = protox::Compiler::new(["proto"])?;
    compiler.include_source_info(true).include_imports(false).open_files(FILES)?;
    let files = compiler.file_descriptor_set();
    fs::write(out.join("modules.rs"), modules::generate(&files)?)?;
    let services = services::Services::read(&compiler.descriptor_pool())?;
    prost_build::Config::new()
        .bytes(["."])
        .btree_map(["."])
        .service_generator(Box::new(services))
        .out_dir(&out)
        .compile_fds(files)?;
    Ok(())
}
