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

use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, FieldDescriptorProto, FileDescriptorSet};

const ROOT: &str = "proto";

/// The files that no other file imports. All other files are reached through their imports.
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
        for field in file
            .message_type
            .iter_mut()
            .flat_map(|message| &mut message.field)
        {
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
    writeln!(
        code,
        "impl Fields for {path}::{} {{",
        type_name(message.name())
    )?;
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
            writeln!(
                code,
                "{} => {},",
                field.number(),
                merge_expression(path, message, field)
            )?;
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

/// Generates the expression that merges a message-typed field.
fn merge_expression(path: &str, message: &DescriptorProto, field: &FieldDescriptorProto) -> String {
    let name = snake_case(field.name());
    if let Some(oneof) = field.oneof_index {
        let oneof = message.oneof_decl[oneof as usize].name();
        let variant = format!(
            "{path}::{}::{}::{}",
            snake_case(message.name()),
            camel_case(oneof),
            camel_case(&name)
        );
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

/// Converts `RequestOp` to `request_op`, as prost does for field and module names.
fn snake_case(name: &str) -> String {
    let mut snake_case = String::new();
    for letter in name.chars() {
        if letter.is_uppercase() && !snake_case.is_empty() {
            snake_case.push('_');
        }
        snake_case.extend(letter.to_lowercase());
    }
    snake_case
}

/// Converts `request_txn` to `RequestTxn`.
fn camel_case(name: &str) -> String {
    let mut words = String::new();
    for word in name.split('_') {
        let mut letters = word.chars();
        words.extend(letters.next().into_iter().flat_map(char::to_uppercase));
        words.push_str(letters.as_str());
    }
    words
}

/// Converts `HashKVRequest` to `HashKvRequest`, as prost does for type names.
fn type_name(name: &str) -> String {
    let letters: Vec<char> = name.chars().collect();
    let is_capital = |index: usize| {
        letters
            .get(index)
            .is_some_and(|letter| !letter.is_lowercase())
    };
    let spell = |(index, letter): (usize, &char)| {
        if index > 0 && is_capital(index - 1) && is_capital(index + 1) {
            letter.to_ascii_lowercase()
        } else {
            *letter
        }
    };
    letters.iter().enumerate().map(spell).collect()
}
