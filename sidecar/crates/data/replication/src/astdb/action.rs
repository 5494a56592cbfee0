//! An action of AMI as data, which the pure modules plan and `asterisk_client` sends.

/// An action of AMI.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Action {
    pub name: &'static str,
    pub headers: Vec<(&'static str, String)>,
}
