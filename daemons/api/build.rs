//! Selects the methods that gRPC serves. Writes their names for the router, and their descriptors for reflection.

use protox::prost::Message;
use protox::prost_reflect::{DescriptorPool, MethodDescriptor};
use std::error::Error;
use std::path::PathBuf;

const FILES: [&str; 14] = [
    "admin",
    "cluster",
    "drain",
    "exports",
    "feed",
    "groups",
    "history",
    "hosts",
    "keys",
    "metadata",
    "slot_moves",
    "telemetry",
    "upgrade",
    "views",
];
/// A backup arrives in the bodies of frames, which gRPC lacks. Only consoles take reports.
const LEFT_OUT: [&str; 3] = ["Backup", "Chunk", "Telemetry"];

/// The endpoint admits no server, so it leaves out their methods.
fn is_served(pool: &DescriptorPool, method: &MethodDescriptor) -> bool {
    let Some(callers) = pool.get_extension_by_name("mooseng.v1.callers") else { return false };
    let callers = method.options().get_extension(&callers).into_owned();
    let admits_operators = callers.as_str().is_some_and(|roles| roles.contains("operator"));
    admits_operators && !LEFT_OUT.contains(&method.parent_service().name())
}

#[allow(clippy::disallowed_methods, reason = "a build script reads and writes files on the builder's disk")]
fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-changed=../../net/proto");
    let out = PathBuf::from(std::env::var_os("OUT_DIR").ok_or("cargo sets OUT_DIR")?);
    let mut compiler = protox::Compiler::new(["../../net/proto"])?;
    compiler.include_imports(true).open_files(FILES.map(|name| format!("mooseng/v1/{name}.proto")))?;
    let pool = compiler.descriptor_pool();
    let mut served = Vec::new();
    for service in pool.services() {
        let methods = service.methods().filter(|method| is_served(&pool, method));
        served.extend(methods.map(|method| format!("{}.{}", service.name(), method.name())));
    }
    let mut files = compiler.file_descriptor_set();
    for file in &mut files.file {
        file.service.retain_mut(|service| {
            let name = service.name().to_owned();
            service.method.retain(|method| served.contains(&format!("{name}.{}", method.name())));
            !service.method.is_empty()
        });
    }
    std::fs::write(out.join("services.bin"), files.encode_to_vec())?;
    std::fs::write(out.join("served.txt"), served.join("\n"))?;
    Ok(())
}
