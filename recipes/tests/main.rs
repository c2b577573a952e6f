//! Runs the recipes as processes, on real servers.

mod instance;
mod jobs;
mod orders;
