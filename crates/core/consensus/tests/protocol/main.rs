//! The consensus protocol: single members with hand-written messages, and clusters by golden scripts.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod catch_up;
mod cluster;
mod follower;
mod leader;
mod odd_messages;
mod single_voter;
