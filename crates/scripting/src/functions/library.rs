//! The source and metadata of a library, independent of any interpreter.

use std::sync::atomic::{AtomicBool, Ordering};

use tsubame_base::protocol::{escape_arg, split_quoted};

use super::error::LibraryError;
use super::register::RegisteredFunction;
use crate::errors::until_nul;
use crate::shebang::ScriptFlags;

/// The metadata of a registered function.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Function {
    pub name: Box<str>,
    pub description: Option<Box<[u8]>>,
    pub flags: ScriptFlags,
}

/// A successfully loaded library.
#[derive(Debug)]
pub struct Library {
    pub name: Box<str>,
    /// The original source, including the shebang line.
    pub code: Box<[u8]>,
    body_offset: usize,
    pub functions: Box<[Function]>,
    /// A call has changed an object that the top-level code created. The global barrier orders the
    /// change that counts, in the shared engine, with all other calls.
    is_stateful: AtomicBool,
}

/// The source of a library that has not run yet. Only its shebang line, such as `#!lua name=mylib`,
/// has been parsed.
#[derive(Debug)]
pub struct LibrarySource<'a> {
    pub name: Box<str>,
    code: &'a [u8],
    body_offset: usize,
}

impl<'a> LibrarySource<'a> {
    pub fn parse(code: &'a [u8]) -> Result<Self, LibraryError> {
        if !code.starts_with(b"#!") {
            return Err(LibraryError::NoMetadata);
        }
        let end = memchr::memchr2(b'\n', 0, code).filter(|&end| code[end] == b'\n');
        let end = end.ok_or(LibraryError::InvalidMetadata)?;
        let args = split_quoted(&code[..end]).ok_or(LibraryError::InvalidMetadata)?;
        let (engine, values) = args.split_first().ok_or(LibraryError::InvalidMetadata)?;
        let mut name = None;
        for value in values {
            let given = value.split_at_checked(b"name=".len());
            let Some((_, text)) = given.filter(|(key, _)| key.eq_ignore_ascii_case(b"name="))
            else {
                return Err(LibraryError::UnknownMetadata(escape_arg(value)));
            };
            if name.replace(text).is_some() {
                return Err(LibraryError::DuplicateName);
            }
        }
        let name = valid_name(name.ok_or(LibraryError::NoName)?);
        let name = name.ok_or(LibraryError::InvalidLibraryName)?;
        let engine = engine.get(b"#!".len()..).unwrap_or_default();
        if !engine.eq_ignore_ascii_case(b"lua") {
            return Err(LibraryError::UnknownEngine(escape_arg(engine)));
        }
        Ok(Self { name, code, body_offset: end })
    }

    /// Returns the source after the shebang line. The newline is kept, to preserve line numbers.
    pub(super) fn body(&self) -> &'a [u8] {
        body(self.code, self.body_offset)
    }

    /// Validates the registered functions and builds the library.
    pub(super) fn build_library(
        &self,
        registered: &[RegisteredFunction],
    ) -> Result<Library, LibraryError> {
        if registered.is_empty() {
            return Err(LibraryError::NoFunctions);
        }
        let mut functions: Vec<Function> = Vec::with_capacity(registered.len());
        for RegisteredFunction { name, description, flags, .. } in registered {
            let name = valid_name(name).ok_or(LibraryError::InvalidFunctionName)?;
            // Ignore case, because FCALL does.
            if functions.iter().any(|known| known.name.eq_ignore_ascii_case(&name)) {
                return Err(LibraryError::DuplicateFunction);
            }
            let description = description.as_deref().map(Box::from);
            functions.push(Function { name, description, flags: *flags });
        }
        Ok(Library {
            name: self.name.clone(),
            code: self.code.into(),
            body_offset: self.body_offset,
            functions: functions.into(),
            is_stateful: AtomicBool::new(false),
        })
    }
}

impl Library {
    #[inline]
    pub(super) fn is_stateful(&self) -> bool {
        self.is_stateful.load(Ordering::Relaxed)
    }

    pub(super) fn mark_stateful(&self) {
        if !self.is_stateful() && !self.is_stateful.swap(true, Ordering::Relaxed) {
            tracing::info!(
                "The function library '{}' changes its variables, so its calls now run one at a \
                 time and delay all other commands",
                self.name
            );
        }
    }

    pub(super) fn body(&self) -> &[u8] {
        body(&self.code, self.body_offset)
    }

    /// Returns the memory used outside the interpreters, in bytes.
    pub(super) fn bytes(&self) -> usize {
        let function_bytes = |function: &Function| {
            let description = function.description.as_ref().map_or(0, |text| text.len());
            size_of::<Function>() + function.name.len() + description
        };
        let functions: usize = self.functions.iter().map(function_bytes).sum();
        size_of::<Self>() + self.name.len() + self.code.len() + functions
    }
}

/// Returns the code from `offset` up to the first NUL byte, where it ends as in Valkey.
fn body(code: &[u8], offset: usize) -> &[u8] {
    until_nul(&code[offset..])
}

/// Returns the name as a string if it is a valid library or function name.
fn valid_name(name: &[u8]) -> Option<Box<str>> {
    let is_valid = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
    let name = std::str::from_utf8(name).ok()?;
    (!name.is_empty() && name.as_bytes().iter().all(is_valid)).then(|| name.into())
}
