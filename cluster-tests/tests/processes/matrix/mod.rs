//! Every operation works with every kind of queue and of message, wherever the message is stored.
//!
//! Each test has one node, on which all cells of one place run side by side. A failure lists every cell that has failed.
//! The first tier runs a [`Sample`] of the cells, and the second tier all of them.
//!
//! | module | contents |
//! |---|---|
//! | `axes` | the kinds of queues and of messages, the places and the operations |
//! | `cell` | one combination, with its topic, its consumer group and its messages |
//! | `operations` | what each operation does, and the result that it has to have |
//! | `deployments` | the operations that change filters, end lanes and slow consumers down |
//! | `site` | the node |

mod axes;
mod cell;
mod deployments;
mod operations;
mod site;

use anyhow::Result;
use clap::ValueEnum;

use axes::{Kind, Message, Operation, Place};
use cell::Cell;
use operations::BACKUP;
use site::{Delay, Site};

/// A cell that fails usually waits for the whole timeout first, so a test ends after this many.
const FAILURES_MAX: usize = 5;

/// The cells that have passed all their steps so far, and the failures of the others.
struct Run {
    cells: Vec<Cell>,
    failures: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Sample {
    /// Each operation meets each kind of queue once, and each kind of message once. The places combine them differently.
    Pairs,
    All,
}

impl Run {
    fn of(place: Place, sample: Sample, is_wanted: impl Fn(Operation) -> bool) -> Self {
        let messages = Message::value_variants();
        let mut cells = Vec::new();
        for operation in Operation::value_variants().iter().filter(|operation| is_wanted(**operation)) {
            for queue in Kind::value_variants() {
                let paired =
                    messages[(*operation as usize + *queue as usize + place as usize) % messages.len()];
                let sampled = messages.iter().filter(|message| sample == Sample::All || **message == paired);
                cells.extend(sampled.map(|message| Cell::new(*queue, *message, place, *operation)));
            }
        }
        Self { cells, failures: Vec::new() }
    }

    fn step(&mut self, site: &Site, step: fn(&Cell, &Site) -> Result<()>) {
        let Self { cells, failures } = self;
        cells.retain(|cell| {
            let Err(error) = step(cell, site) else { return true };
            failures.push(format!("{} in {:?}: {error:#}", cell.topic, cell.place));
            assert!(failures.len() < FAILURES_MAX, "{}", failures.join("\n"));
            false
        });
    }
}

fn check_cells(place: Place, sample: Sample) {
    let mut site = Site::start();
    let mut live = Run::of(place, sample, |operation| operation != Operation::Restore);
    let mut restored = Run::of(place, sample, |operation| operation == Operation::Restore);
    for step in [operations::create, Cell::send, Cell::fail, Cell::begin] {
        live.step(&site, step);
        restored.step(&site, step);
    }
    match place {
        Place::Log => {}
        Place::Carried | Place::Archive => site.push_all_out_of_the_log(),
    }
    site.run_as_operator(&format!("backup {BACKUP}")).unwrap();
    for step in [operations::act, operations::wait_for_expiry, operations::end_expiry] {
        live.step(&site, step);
    }

    site.stop_node();
    site.start_node("node", Delay::Over);
    live.step(&site, Cell::release);
    live.step(&site, operations::go_on);
    if place == Place::Archive {
        // The copies that operations have made are then in the archive too.
        site.push_all_out_of_the_log();
    }
    for step in [operations::verify, deployments::start_consumer, deployments::verify] {
        live.step(&site, step);
    }

    site.stop_node();
    site.run(&format!("restore {BACKUP} --dir restored")).unwrap();
    site.start_node("restored", Delay::Over);
    restored.step(&site, Cell::release);
    restored.step(&site, operations::verify);
    let failures = [live.failures, restored.failures].concat();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn every_operation_works_on_messages_in_the_log() {
    check_cells(Place::Log, Sample::Pairs);
}

#[test]
fn every_operation_works_on_carried_messages() {
    check_cells(Place::Carried, Sample::Pairs);
}

#[test]
fn every_operation_works_on_archived_messages() {
    check_cells(Place::Archive, Sample::Pairs);
}

#[test]
#[ignore = "second tier"]
fn every_cell_works_in_the_log() {
    check_cells(Place::Log, Sample::All);
}

#[test]
#[ignore = "second tier"]
fn every_cell_works_when_carried() {
    check_cells(Place::Carried, Sample::All);
}

#[test]
#[ignore = "second tier"]
fn every_cell_works_when_archived() {
    check_cells(Place::Archive, Sample::All);
}
