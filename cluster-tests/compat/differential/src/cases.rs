//! Generates the test cases: every variant of every request in one state, every request in every state, and random sequences.
//!
//! A *state* is the data that a setup script creates on a server, such as a topic with messages. A *variant* is a valid request
//! in which one value was replaced, often by an invalid one. A *probe* is a step under test, usually one request.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use serde_json::Value;

use crate::catalog::{Catalog, RequestBody, RequestEffect, RequestType, ServerKind};
use crate::resends;
use crate::rng::Rng;
use crate::script::{self, RequestEdit, RequestSpec, Step};
use crate::vary::{RequestVariant, request_variants};

/// Up to this many probes that change nothing are combined into one case, so that they share its setup.
const PROBES_PER_CASE: usize = 24;
/// A request that changes the server needs a case of its own for each alternative field value. To save time, each state is tested
/// with only one in this many of those values.
const VALUE_SAMPLING_INTERVAL: usize = 5;
/// The number of connections over which the requests of a random sequence are sent.
const CONNECTIONS_PER_SEQUENCE: usize = 3;

/// The part of a case to which a request belongs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum CasePart {
    /// The request helps to create the state in which the case runs.
    Setup,
    /// The request is one of those that the case tests.
    Probe,
    /// The request reads the state after the tested requests.
    Read,
    /// The request deletes something that the case has created.
    Cleanup,
}

/// One step that a case tests.
#[derive(Debug, Clone)]
pub struct Probe {
    /// Identifies the probe in reports, for example `field/CODE/FIELD/VARIANT`. It is the same in every run.
    pub id: String,
    /// The label by which reports group differences, for example `CODE FIELD` for a variant or `CODE in STATE`.
    pub subject: String,
    /// The request, or a step without one such as a pause.
    pub step: Step,
}

/// A test case: a state, the probes in it, and the requests that read the state afterwards.
#[derive(Debug, Clone)]
pub struct Case {
    /// The id, which is the same in all runs with the same options.
    pub id: String,
    /// The script that creates the state.
    pub setup: String,
    /// The steps that the case tests.
    pub probes: Vec<Probe>,
    /// The script that reads the state afterwards.
    pub reads: String,
    /// The script that deletes everything the case has created.
    pub cleanup: String,
    /// True if the probes change nothing, so that no probe affects another.
    pub is_independent: bool,
}

impl Case {
    /// Returns all steps in order, each with its part of the case and an index into `probes`. Setup steps get the index of the
    /// first probe, and read and cleanup steps that of the last.
    pub fn steps(&self) -> Result<Vec<(CasePart, usize, Step)>> {
        let part = |role, script: &str| -> Result<Vec<_>> {
            let last = self.probes.len().saturating_sub(1);
            let probe = if role == CasePart::Setup { 0 } else { last };
            Ok(script::parse(script)?.into_iter().map(|step| (role, probe, step)).collect())
        };
        let mut steps = part(CasePart::Setup, &self.setup)?;
        steps.extend(
            self.probes.iter().enumerate().map(|(at, probe)| (CasePart::Probe, at, probe.step.clone())),
        );
        steps.extend(part(CasePart::Read, &self.reads)?);
        steps.extend(part(CasePart::Cleanup, &self.cleanup)?);
        Ok(steps)
    }

    /// Returns a script of the setup, followed by the probes for whose index `wanted` returns true.
    pub fn script(&self, wanted: impl Fn(usize) -> bool) -> String {
        let probes = self.probes.iter().enumerate().filter(|(at, _)| wanted(*at));
        let probes: String = probes.map(|(_, probe)| format!("{}\n", probe.step)).collect();
        format!("{}{probes}", self.setup)
    }

    /// Returns the total length of the pauses in the probes, in seconds.
    pub fn pause_s(&self) -> u64 {
        let pause = |probe: &Probe| if let Step::Pause(seconds) = probe.step { seconds } else { 0 };
        self.probes.iter().map(pause).sum()
    }

    /// Returns a one-line script that reproduces the probe with this index: the setup, followed by only that probe if the probes
    /// are independent, or else by all probes.
    pub fn one_line_script(&self, probe: usize) -> String {
        let script = self.script(|at| at == probe || !self.is_independent);
        script.trim_end().replace('\n', " ; ")
    }

    /// Creates a case whose probes are the steps of a script. It has no setup.
    pub fn from_script(catalog: &Catalog, id: &str, script: &str) -> Result<Self> {
        let steps = script::parse(script)?;
        let server = steps.iter().find_map(|step| match step {
            Step::Send(specs) => catalog.requests.get(&specs.first()?.code).map(|request| request.server),
            _ => None,
        });
        let probe = |step| Probe { id: id.to_owned(), subject: id.to_owned(), step };
        let probes = steps.into_iter().map(probe).collect();
        Ok(Self::new(catalog, id.to_owned(), server.unwrap_or(ServerKind::Broker), "", probes))
    }

    fn new(catalog: &Catalog, id: String, server: ServerKind, setup: &str, probes: Vec<Probe>) -> Self {
        let (reads, cleanup) =
            (catalog.read_script(server).to_owned(), catalog.cleanup_script(server).to_owned());
        Self { id, setup: setup.to_owned(), probes, reads, cleanup, is_independent: false }
    }
}

/// Returns the name of the default state for testing variants. Unmodified requests succeed in this state.
fn usual_state(server: ServerKind) -> &'static str {
    match server {
        ServerKind::Broker => "member",
        ServerKind::NameServer => "registered",
    }
}

/// Returns the regression cases in `data/found.txt`.
fn regression_cases(catalog: &Catalog) -> Result<Vec<Case>> {
    let lines = include_str!("../data/found.txt").lines().filter(|line| !line.starts_with('#'));
    let case = |line: &str| -> Result<Case> {
        let (head, script) = line.split_once(": ").context("expected NAME STATE: SCRIPT")?;
        let (name, state) = head.split_once(' ').context("expected NAME STATE: SCRIPT")?;
        let setup = catalog.state(state)?.script.clone();
        Ok(Case { setup, ..Case::from_script(catalog, &format!("found/{name}"), script)? })
    };
    lines.map(|line| case(line).with_context(|| line.to_owned())).collect()
}

/// Returns the cases that send the same message twice with a pause in between. They run in a state in which the topic exists.
fn resend_cases(catalog: &Catalog) -> Result<Vec<Case>> {
    let setup = &catalog.state("made")?.script;
    let case = |(id, script): (String, String)| -> Result<Case> {
        Ok(Case { setup: setup.clone(), ..Case::from_script(catalog, &id, &script)? })
    };
    resends::resend_scripts().into_iter().map(case).collect()
}

/// Returns all non-random cases: the regression cases, the repeated sends, every variant of every request, and every request in
/// every state. Only probes for whose id `wanted` returns true are included.
pub fn systematic_cases(catalog: &Catalog, wanted: impl Fn(&str) -> bool) -> Result<Vec<Case>> {
    let mut cases = regression_cases(catalog)?;
    cases.extend(resend_cases(catalog)?);
    cases.retain(|case| wanted(&case.id));
    for request in catalog.requests.values().filter(|request| request.kind != RequestEffect::Scripted) {
        let mut groups = BTreeMap::<String, Vec<Probe>>::new();
        for probe in field_probes(request) {
            let state = request.state.as_deref().unwrap_or(usual_state(request.server));
            groups.entry(state.to_owned()).or_default().push(probe);
        }
        if request.kind != RequestEffect::Refused {
            for (at, state) in catalog.states_of(request.server).enumerate() {
                groups.entry(state.name.clone()).or_default().extend(state_probes(request, &state.name, at));
            }
        }
        for (state, mut probes) in groups {
            probes.retain(|probe| wanted(&probe.id));
            let together = if request.kind == RequestEffect::Changes { 1 } else { PROBES_PER_CASE };
            for (at, probes) in probes.chunks(together).enumerate() {
                let id = if together == 1 {
                    probes[0].id.clone()
                } else {
                    format!("{}/{state}#{at}", request.code)
                };
                let setup = &catalog.state(&state)?.script;
                let case = Case::new(catalog, id, request.server, setup, probes.to_vec());
                cases.push(Case { is_independent: request.kind != RequestEffect::Changes, ..case });
            }
        }
    }
    Ok(cases)
}

/// Returns a probe for each variation of the request's fields, or only the valid request if its type is refused.
fn field_probes(request: &RequestType) -> Vec<Probe> {
    let code = request.code;
    let probe = |RequestVariant { field, label, spec }: RequestVariant| Probe {
        id: format!("field/{code}/{field}/{label}"),
        subject: format!("{code} {field}"),
        step: Step::Send(vec![spec]),
    };
    match request.kind {
        RequestEffect::Refused => vec![valid_probe(request)],
        _ => request_variants(request).into_iter().map(probe).collect(),
    }
}

/// Returns a probe that sends the catalog's valid request unchanged.
fn valid_probe(request: &RequestType) -> Probe {
    let spec = RequestSpec::new(request.code);
    Probe {
        id: format!("field/{}/valid", request.code),
        subject: format!("{}", request.code),
        step: Step::Send(vec![spec]),
    }
}

/// Returns the probes for one request type in one state: the unmodified request, then one probe per alternative field value. A
/// request that changes the server gets only one in [`VALUE_SAMPLING_INTERVAL`] of these values; `number`, the index of the
/// state, shifts the sample so that different states test different values.
fn state_probes(request: &RequestType, state: &str, number: usize) -> Vec<Probe> {
    let every = if request.kind == RequestEffect::Changes { VALUE_SAMPLING_INTERVAL } else { 1 };
    let edits = alternative_edits(request).into_iter().skip(number % every).step_by(every);
    let specs = std::iter::once(RequestSpec::new(request.code))
        .chain(edits.map(|edit| RequestSpec::new(request.code).with_edit(edit)));
    let probe = |spec: RequestSpec| {
        let edit = spec.edits.first().map_or("valid".into(), RequestEdit::to_string);
        Probe {
            id: format!("state/{}/{state}/{edit}", request.code),
            subject: format!("{} in {state}", request.code),
            step: Step::Send(vec![spec]),
        }
    };
    specs.map(probe).collect()
}

/// Returns edits of a request. Each edit gives one field another valid value, such as the name of another topic.
fn alternative_edits(request: &RequestType) -> Vec<RequestEdit> {
    let fields = request
        .fields
        .iter()
        .flat_map(|field| field.others.iter().map(|other| RequestEdit::set(&field.name, other.as_str())));
    let mut all: Vec<_> = fields.collect();
    if let RequestBody::Json(body) = &request.body {
        collect_body_edits(body, "body", &mut all);
    }
    all
}

/// Adds edits to `out` that each change one value at or below `path` in a JSON body: to another name or number, the opposite
/// boolean, or an empty list.
fn collect_body_edits(value: &Value, path: &str, out: &mut Vec<RequestEdit>) {
    match value {
        Value::Object(members) => {
            members.iter().for_each(|(name, value)| collect_body_edits(value, &format!("{path}.{name}"), out))
        }
        Value::Array(elements) => {
            out.push(RequestEdit::set(path, Value::Array(Vec::new())));
            elements
                .iter()
                .enumerate()
                .for_each(|(at, value)| collect_body_edits(value, &format!("{path}.{at}"), out));
        }
        Value::Bool(value) => out.push(RequestEdit::set(path, !value)),
        Value::Number(number) => {
            let number = number.as_i64().unwrap_or(0);
            out.extend([number + 1, 0, -1].map(|number| RequestEdit::set(path, number)));
        }
        Value::String(text) => {
            out.extend(alternative_texts(text).iter().map(|text| RequestEdit::set(path, *text)))
        }
        Value::Null => {}
    }
}

/// Returns other meaningful values to try in place of the string `text`.
fn alternative_texts(text: &str) -> &'static [&'static str] {
    match text {
        "{topic}" => &["{topic2}", "%RETRY%{group}"],
        "{group}" => &["{group2}"],
        "{client}" => &["{client2}"],
        "TagA" => &["*", "TagB", "TagA || TagB"],
        "CLUSTERING" => &["BROADCASTING"],
        "CONSUME_PASSIVELY" => &["CONSUME_ACTIVELY"],
        "CONSUME_FROM_LAST_OFFSET" => &["CONSUME_FROM_FIRST_OFFSET"],
        "EXPONENTIAL" => &["CUSTOMIZED"],
        _ => &[],
    }
}

/// Returns a case of two to six random steps in a random state. The same `seed` and `number` always give the same case.
pub fn random_sequence(catalog: &Catalog, seed: u64, number: u64) -> Case {
    let mut rng = Rng::new(seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) ^ number);
    let server = if rng.one_in(8) { ServerKind::NameServer } else { ServerKind::Broker };
    let states: Vec<_> = catalog.states_of(server).collect();
    let usual = states.iter().find(|state| state.name == usual_state(server)).filter(|_| rng.one_in(2));
    let state = *usual.unwrap_or_else(|| rng.pick(&states));
    let id = format!("seq/{seed}/{number}");
    let steps = 2 + rng.below(5);
    let probes = (0..steps).map(|_| Probe {
        id: id.clone(),
        subject: "sequence".into(),
        step: random_step(catalog, server, &mut rng),
    });
    let probes = probes.collect();
    Case::new(catalog, id, server, &state.script, probes)
}

fn random_step(catalog: &Catalog, server: ServerKind, rng: &mut Rng) -> Step {
    match rng.below(20) {
        0 => Step::Wait(60),
        1 => Step::Close(rng.below(CONNECTIONS_PER_SEQUENCE)),
        _ => Step::Send(vec![random_request(catalog, server, rng)]),
    }
}

/// Returns a random request, possibly with edited fields. Four out of five are of a type that changes the server's state.
fn random_request(catalog: &Catalog, server: ServerKind, rng: &mut Rng) -> RequestSpec {
    let kind = if rng.one_in(5) { RequestEffect::Reads } else { RequestEffect::Changes };
    let requests: Vec<_> = catalog.requests_of(server, kind).collect();
    let request = rng.pick(&requests);
    let mut spec = RequestSpec::new(request.code);
    if rng.one_in(3) {
        spec.connection = rng.below(CONNECTIONS_PER_SEQUENCE);
    }
    spec.binary = rng.one_in(10);
    let alternatives = alternative_edits(request);
    for _ in 0..rng.below(3) {
        if !alternatives.is_empty() {
            let edit = rng.pick(&alternatives).clone();
            if !spec
                .edits
                .iter()
                .any(|other| edit.path.starts_with(&other.path) || other.path.starts_with(&edit.path))
            {
                spec.edits.push(edit);
            }
        }
    }
    if spec.edits.is_empty() && rng.one_in(6) {
        let mut variant = rng.pick(&request_variants(request)).spec.clone();
        variant.connection = spec.connection;
        return variant;
    }
    spec
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seed_determines_sequences() {
        let catalog = Catalog::load().unwrap();
        let script = |number| random_sequence(&catalog, 7, number).script(|_| true);
        assert_eq!(script(3), script(3));
        assert_ne!(script(3), script(4));
    }

    #[test]
    fn printed_steps_parse_to_same_steps() {
        let catalog = Catalog::load().unwrap();
        let mut cases = systematic_cases(&catalog, |_| true).unwrap();
        cases.extend((0..200).map(|number| random_sequence(&catalog, 1, number)));
        for case in cases {
            for probe in &case.probes {
                assert_eq!(
                    script::parse(&probe.step.to_string()).unwrap(),
                    std::slice::from_ref(&probe.step),
                    "{}",
                    probe.id
                );
            }
        }
    }
}
