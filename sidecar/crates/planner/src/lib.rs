//! Decides whether a planned move begins, and with which strategy.
