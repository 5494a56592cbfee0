//! `kubectl pbx`.

mod diagnosis;
mod operator_away;
mod verbs;
