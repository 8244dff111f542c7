//! Tests the client against real Tsubame and Valkey servers, as clusters and standalone.

#![allow(clippy::unwrap_used, reason = "tests panic on failure")]

mod adapters;
mod basics;
mod cache_aside;
mod capacity;
mod close;
mod consistency;
mod consumer;
mod cookbook;
mod ergonomics;
mod failover;
mod features;
mod lock;
mod mapping;
mod readme;
mod security;
mod sentinel;
mod slot_moves;
mod streams;
mod subscriptions;
#[path = "../support/mod.rs"]
mod support;
mod table;
mod web_service;
