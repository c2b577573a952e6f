//! Runs the recipes as processes, on real servers.

mod export;
mod instance;
mod jobs;
mod orders;
