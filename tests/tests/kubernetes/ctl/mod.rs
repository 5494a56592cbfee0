//! `kubectl pbx`.

mod verbs;
