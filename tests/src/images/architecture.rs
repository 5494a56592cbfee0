//! The processors that pbx-ha is built for, and what Debian, OCI, Rust and GNU call them.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use anyhow::{Context, Result, bail};

/// A processor architecture, on Linux.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Architecture {
    /// That of the tests.
    Amd64,
    /// Built by cross-compiling.
    Arm64,
}

impl Architecture {
    /// Both.
    pub const ALL: [Self; 2] = [Self::Amd64, Self::Arm64];
    /// This machine's.
    pub const NATIVE: Self = if cfg!(target_arch = "aarch64") {
        Self::Arm64
    } else {
        Self::Amd64
    };

    /// The architecture that a program was compiled for.
    pub fn of_program(path: &Path) -> Result<Self> {
        let mut header = [0; 20];
        File::open(path)
            .and_then(|mut file| file.read_exact(&mut header))
            .with_context(|| format!("read {}", path.display()))?;
        // elf(5): `e_machine` is `EM_X86_64` or `EM_AARCH64`.
        match (&header[..4], &header[18..]) {
            (b"\x7fELF", [62, 0]) => Ok(Self::Amd64),
            (b"\x7fELF", [183, 0]) => Ok(Self::Arm64),
            _ => bail!("{} is no program for amd64 or arm64", path.display()),
        }
    }

    /// Whether a program of this architecture names the dynamic loader, which linkers put right behind the program headers.
    pub(crate) fn is_linked_dynamically(self, program: &Path) -> Result<bool> {
        let mut start = Vec::new();
        File::open(program)
            .and_then(|file| file.take(4096).read_to_end(&mut start))
            .with_context(|| format!("read {}", program.display()))?;
        Ok(memchr::memmem::find(&start, self.loader().as_bytes()).is_some())
    }

    /// Its name in Debian, OCI and krew.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Amd64 => "amd64",
            Self::Arm64 => "arm64",
        }
    }

    /// Rust's target.
    pub const fn target(self) -> &'static str {
        match self {
            Self::Amd64 => "x86_64-unknown-linux-gnu",
            Self::Arm64 => "aarch64-unknown-linux-gnu",
        }
    }

    /// The GNU triplet, which names Debian's library folder and the C compiler.
    pub const fn triplet(self) -> &'static str {
        match self {
            Self::Amd64 => "x86_64-linux-gnu",
            Self::Arm64 => "aarch64-linux-gnu",
        }
    }

    /// The dynamic loader, at the path that programs name.
    pub(super) const fn loader(self) -> &'static str {
        match self {
            Self::Amd64 => "/lib64/ld-linux-x86-64.so.2",
            Self::Arm64 => "/lib/ld-linux-aarch64.so.1",
        }
    }
}
