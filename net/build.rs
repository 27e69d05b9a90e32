//! Generates the gRPC stubs from the descriptor set that `quorate-proto` embeds. The stubs use the
//! message types of `quorate-proto`; no message types are generated here.

use std::collections::BTreeSet;
use std::env;
use std::error::Error;
use std::fs;

use prost::Message;
use tonic_prost_build::FileDescriptorSet;

/// Environment variable with the path of the protobuf descriptor set. The build script of
/// `quorate-proto` exports the path, and Cargo passes it on because that crate's manifest sets
/// `links`.
const DESCRIPTOR: &str = "DEP_QUORATE_PROTO_DESCRIPTOR";

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=build.rs");
    let path = env::var(DESCRIPTOR)?;
    println!("cargo::rerun-if-changed={path}");
    let descriptors = FileDescriptorSet::decode(fs::read(path)?.as_slice())?;

    let packages: BTreeSet<&str> = descriptors.file.iter().map(|file| file.package()).collect();
    let mut stubs = tonic_prost_build::configure().codec_path("crate::grpc::MessageCodec");
    for package in packages {
        stubs = stubs.extern_path(format!(".{package}"), format!("::quorate_proto::{package}"));
    }
    stubs.compile_fds(descriptors)?;
    Ok(())
}
