//! Code generation for the build script of `raft-proto`, without `protoc`.
//!
//! The crate of this name on crates.io runs `protoc`. It rejects the current versions of that program, and bundles none for
//! Apple silicon. This replacement parses the schema in Rust, and has only the methods that `raft-proto` calls.

use std::error::Error;
use std::fmt::Write;
use std::path::PathBuf;
use std::{env, fs};

/// Generates `$OUT_DIR/protos/mod.rs`, which declares one module per schema.
#[derive(Debug, Default)]
pub struct Builder {
    schema_dir: PathBuf,
}

impl Builder {
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the directory of the schemas.
    pub fn search_dir_for_protos(&mut self, dir: &str) -> &mut Self {
        self.schema_dir = dir.into();
        self
    }

    /// Does nothing: the only import is `rustproto.proto`, which the parser has built in.
    pub fn includes(&mut self, _: &[String]) -> &mut Self {
        self
    }

    /// Does nothing: the parser has Google's schemas built in.
    pub fn include_google_protos(&mut self) -> &mut Self {
        self
    }

    /// Writes the modules.
    ///
    /// # Panics
    /// If a schema cannot be read or a module cannot be written. The panic fails the build.
    pub fn generate(&self) {
        if let Err(error) = self.write_modules() {
            panic!("cannot generate code from {}: {error}", self.schema_dir.display());
        }
    }

    fn write_modules(&self) -> Result<(), Box<dyn Error>> {
        let out_dir = PathBuf::from(env::var_os("OUT_DIR").ok_or("OUT_DIR is not set")?);
        let out_dir = out_dir.join("protos");
        fs::create_dir_all(&out_dir)?;
        let mut codegen = protobuf_codegen_pure::Codegen::new();
        codegen.out_dir(&out_dir).include(&self.schema_dir);
        let mut declarations = String::new();
        for entry in fs::read_dir(&self.schema_dir)? {
            let path = entry?.path();
            let name = path.file_name().and_then(|name| name.to_str()?.strip_suffix(".proto"));
            if let Some(name) = name {
                writeln!(declarations, "pub mod {name};")?;
                codegen.input(&path);
            }
        }
        codegen.run()?;
        Ok(fs::write(out_dir.join("mod.rs"), declarations)?)
    }
}
