//! Compiles `proto/**/*.proto` into three outputs:
//!
//! - Rust message types for this crate.
//! - Field metadata for the fallback decoder in `src/read.rs`.
//! - A descriptor set, which this crate embeds. `net`'s build script reads it through
//!   `DEP_QUORATE_PROTO_DESCRIPTOR` to generate the service stubs.

use std::env;
use std::error::Error;
use std::fmt::{self, Write as _};
use std::fs;
use std::path::PathBuf;

use heck::{ToSnakeCase as _, ToUpperCamelCase as _};
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, FieldDescriptorProto, FileDescriptorSet};

const ROOT: &str = "proto";

/// The `.proto` files that no other file imports. The compiler finds the rest by following imports.
const ROOT_FILES: [&str; 9] = [
    "etcdserverpb/cluster.proto",
    "etcdserverpb/replicated.proto",
    "etcdserverpb/watch.proto",
    "leasepb.proto",
    "raftpb/message.proto",
    "snappb.proto",
    "v3electionpb.proto",
    "v3lockpb.proto",
    "walpb.proto",
];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed={ROOT}");
    println!("cargo::rerun-if-changed=build.rs");

    let mut compiler = protox::Compiler::new([ROOT])?;
    compiler.include_imports(true).include_source_info(true);
    compiler.open_files(ROOT_FILES)?;

    let out = PathBuf::from(env::var("OUT_DIR")?);
    let descriptor_path = out.join("descriptor.bin");
    fs::write(&descriptor_path, compiler.encode_file_descriptor_set())?;
    println!("cargo::metadata=descriptor={}", descriptor_path.display());

    let mut descriptors = compiler.file_descriptor_set();
    for file in &mut descriptors.file {
        let messages = file.message_type.iter_mut();
        for field in messages.flat_map(|message| &mut message.field) {
            if let Some(name) = field.name.as_mut() {
                // prost would turn `peerURLs` into `peer_ur_ls`. Renaming is safe, because the wire
                // format has no field names.
                *name = name.replace("URLs", "_urls");
            }
        }
    }
    fs::write(out.join("fields.rs"), generate_field_impls(&descriptors)?)?;
    prost_build::Config::new()
        .bytes(["."])
        .compile_fds(descriptors)?;
    Ok(())
}

/// Generates an implementation of `read::Fields` for each message.
fn generate_field_impls(descriptors: &FileDescriptorSet) -> Result<String, fmt::Error> {
    let mut code = String::new();
    for file in &descriptors.file {
        for message in &file.message_type {
            assert!(
                message.nested_type.is_empty(),
                "nested message types are not supported"
            );
            let path = format!("crate::{}", file.package());
            write_message(&mut code, &path, message)?;
        }
    }
    Ok(code)
}

fn write_message(code: &mut String, path: &str, message: &DescriptorProto) -> fmt::Result {
    let name = message.name().to_upper_camel_case();
    writeln!(code, "impl Fields for {path}::{name} {{")?;
    if !message.field.is_empty() {
        writeln!(code, "fn wire(tag: u32) -> Wire {{ match tag {{")?;
        for field in &message.field {
            writeln!(code, "{} => Wire::{},", field.number(), wire_kind(field))?;
        }
        writeln!(code, "_ => Wire::Unknown, }} }}")?;
    }

    let mut messages = message
        .field
        .iter()
        .filter(|field| field.r#type() == Type::Message)
        .peekable();
    if messages.peek().is_some() {
        writeln!(
            code,
            "fn merge_message(&mut self, tag: u32, bytes: Bytes, levels: u32) -> Result<(), Trouble> {{ match tag {{"
        )?;
        for field in messages {
            let merge = merge_expression(path, message, field);
            writeln!(code, "{} => {merge},", field.number())?;
        }
        writeln!(code, "_ => Err(Trouble::Malformed), }} }}")?;
    }
    writeln!(code, "}}")
}

/// Returns the name of the `read::Wire` variant that describes a field's encoding.
fn wire_kind(field: &FieldDescriptorProto) -> &'static str {
    let is_list = field.label() == Label::Repeated;
    match field.r#type() {
        Type::Message => "Message",
        Type::String | Type::Bytes => "Bytes",
        Type::Double | Type::Fixed64 | Type::Sfixed64 if is_list => "EightBytesList",
        Type::Double | Type::Fixed64 | Type::Sfixed64 => "EightBytes",
        Type::Float | Type::Fixed32 | Type::Sfixed32 if is_list => "FourBytesList",
        Type::Float | Type::Fixed32 | Type::Sfixed32 => "FourBytes",
        Type::Group => unreachable!("etcd has no groups"),
        _ if is_list => "VarintList",
        _ => "Varint",
    }
}

/// Generates the Rust expression that decodes `bytes` into `field` of `message`. The field's type
/// must itself be a message.
fn merge_expression(path: &str, message: &DescriptorProto, field: &FieldDescriptorProto) -> String {
    let name = field.name().to_snake_case();
    if let Some(oneof) = field.oneof_index {
        let oneof = message.oneof_decl[oneof as usize].name();
        let module = message.name().to_snake_case();
        let (enum_name, case) = (oneof.to_upper_camel_case(), name.to_upper_camel_case());
        let variant = format!("{path}::{module}::{enum_name}::{case}");
        return format!(
            "{{ if !matches!(self.{oneof}, Some({variant}(_))) {{ self.{oneof} = Some({variant}(Default::default())); }} \
             match &mut self.{oneof} {{ Some({variant}(inner)) => merge(inner, bytes, levels), _ => Err(Trouble::Malformed) }} }}"
        );
    }
    match field.label() {
        Label::Repeated => format!("merge_next(&mut self.{name}, bytes, levels)"),
        Label::Required => format!("merge(&mut self.{name}, bytes, levels)"),
        Label::Optional => {
            format!("merge(self.{name}.get_or_insert_default(), bytes, levels)")
        }
    }
}
