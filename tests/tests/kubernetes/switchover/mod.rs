//! The role moves on request.

mod annotation;
