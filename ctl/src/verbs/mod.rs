//! The verbs, one file each.

mod completion;

use anyhow::Result;
use clap::Subcommand;

pub use self::completion::answer_kubectl;
use crate::Outcome;
use crate::options::Options;

/// What the user asks for.
#[derive(Subcommand)]
pub enum Verb {
    /// Print the completions for a shell
    Completion(completion::Arguments),
}

impl Verb {
    /// `command` describes the whole command line.
    pub fn run(self, options: &Options, command: clap::Command) -> Result<Outcome> {
        match self {
            Self::Completion(arguments) => Ok(completion::run(&arguments, command)),
        }
    }
}
