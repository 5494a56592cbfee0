//! `kubectl pbx`.

mod diagnosis;
mod directory;
mod operator_away;
mod verbs;
