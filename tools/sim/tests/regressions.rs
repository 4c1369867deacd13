//! Runs the plans in `regressions/`. Each one once broke a promise, and is named after what went wrong.
//!
//! `cargo xtask sim --plan FILE --trace` shows one. Add `--mutant NAME` to see it fail with a planted bug.

// These have unit tests. The library is not built a second time for them.
#[allow(dead_code, reason = "the rest of the simulator uses these items")]
#[path = "../src/disk.rs"]
mod disk;
#[allow(dead_code, reason = "the rest of the simulator uses these items")]
#[path = "../src/queue.rs"]
mod queue;

use std::fs;
use std::path::Path;

use annulus_sim::{Plan, Readable, Report, Scope, Violation, run, shrink};

#[test]
#[ignore = "long: `cargo xtask soak` runs it"]
fn saved_plans_break_no_promise() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/regressions");
    let mut seen = 0;
    for entry in fs::read_dir(&folder).expect("the folder is there").flatten() {
        let text = fs::read_to_string(entry.path()).expect("a text");
        let plan = Plan::read(&text).expect("a valid plan");
        let report = run(&plan, Readable::No);
        assert_eq!(report.violations, [], "{}", entry.path().display());
        assert!(report.succeeded > 0, "{} does nothing", entry.path().display());
        seen += 1;
    }
    assert!(seen > 0, "{} is empty", folder.display());
}

#[test]
fn equal_seeds_give_equal_runs() {
    let hash = |seed| run(&Plan::draw(seed, &Default::default()), Readable::No).hash;
    assert_eq!(hash(7), hash(7));
    assert_ne!(hash(7), hash(8));
}

#[test]
fn a_saved_plan_gives_the_same_run() {
    let plan = Plan::draw(3, &Default::default());
    let read = Plan::read(&plan.write()).expect("what was written");
    assert_eq!(read.describe(), plan.describe());
    assert_eq!(run(&read, Readable::No).hash, run(&plan, Readable::No).hash);
    assert!(Plan::read("{}").is_err());
}

#[test]
fn a_plan_with_strong_buckets_gives_the_same_run() {
    let scope = Scope {
        faults: vec!["stop".to_owned()],
        workloads: vec!["strong-transfers".to_owned()],
        nodes: Some(3),
        regions: Some(1),
        ..Scope::default()
    };
    let plan = Plan::draw(1, &scope);
    let report = run(&plan, Readable::No);
    assert_eq!(report.violations, []);
    assert!(report.judged.0 > 100, "{report:?}");
    let read = Plan::read(&plan.write()).expect("what was written");
    assert_eq!(run(&read, Readable::No).hash, report.hash);
}

#[test]
fn shrinking_keeps_one_successful_request() {
    let run = |plan: &Plan| Report {
        violations: vec![Violation {
            promise: "progress",
            detail: String::new(),
        }],
        succeeded: plan.size().0 as u64,
        ..Report::default()
    };
    let plan = Plan::draw(3, &Default::default());
    let (smallest, _) = shrink(&plan, run(&plan), "progress", &run);
    assert_eq!(smallest.size(), (1, 0));
}
