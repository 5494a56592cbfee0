//! `kubectl pbx`.

mod diagnosis;
mod verbs;
