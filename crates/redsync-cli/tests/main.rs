//! The command's core tests, in one program that links once. They need only `redis-server`.
//! `scripts/test --test command doctor::` runs those of one file.
#![cfg(unix)]

mod argument_splitting;
mod ask;
mod at_least;
mod completions;
mod default_pause;
mod doctor;
mod explain;
mod failover;
mod fences;
mod flock;
mod force_unlock;
mod getting_started;
mod hold;
mod jobs;
mod json_members;
mod lead;
mod leases;
mod limits;
mod local_record;
mod lock_delay;
mod loss;
mod nesting;
mod nodes_file;
mod once;
mod options_page;
mod orders;
mod pipes;
mod prefix;
mod refused_jobs;
mod refused_places;
mod run;
mod schedule;
mod semaphore;
mod several_locks;
mod shared;
mod status_and_ls;
mod stopping;
mod support;
mod urls;
mod waiting;
mod warn_signal;
