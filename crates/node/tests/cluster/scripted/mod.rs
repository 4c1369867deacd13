//! Runs the scripts in `tests/scripts` and compares what the nodes do with the output in each script.
//!
//! `UPDATE_GOLDEN=1 cargo test --workspace --test cluster scripted` writes the current output into the scripts. Check the diff before
//! you commit it.

mod command;
mod difference;
mod names;
mod render;
mod runner;
mod script;
mod story;

use std::fs;
use std::path::PathBuf;

use runner::Runner;
use script::Script;

fn scripts() -> PathBuf {
    PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/scripts"))
}

fn run(name: &str) {
    let path = scripts().join(format!("{name}.txt"));
    let expected = fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    let mut script = Script::parse(&expected);
    let mut runner = Runner::new();
    for block in &mut script.blocks {
        block.output = block
            .commands()
            .flat_map(|(line, command)| {
                // The test harness prints this only if the test fails.
                println!("{name}.txt:{line}: {command}");
                runner
                    .run(command)
                    .unwrap_or_else(|error| panic!("crates/node/tests/scripts/{name}.txt:{line}: {error}"))
            })
            .collect();
    }
    let actual = script.to_string();
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        return fs::write(&path, actual).unwrap();
    }
    assert!(
        expected == actual,
        "the output of crates/node/tests/scripts/{name}.txt has changed (- expected, + actual); \
         run the test with UPDATE_GOLDEN=1 to accept it:\n{}",
        difference::between(&expected, &actual)
    );
}

macro_rules! scripts {
    ($($name:ident)*) => {
        $(
            #[test]
            fn $name() {
                run(stringify!($name));
            }
        )*

        #[test]
        fn every_script_is_run() {
            let expected = fs::read_dir(scripts()).unwrap().map(|entry| entry.unwrap().path());
            let mut expected: Vec<_> = expected
                .filter(|path| path.extension().is_some_and(|extension| extension == "txt"))
                .map(|path| path.file_stem().unwrap().to_str().unwrap().to_owned())
                .collect();
            expected.sort();
            let mut run = vec![$(stringify!($name)),*];
            run.sort();
            assert_eq!(expected, run, "the list `scripts!` must name every script");
        }
    };
}

scripts! {
    forming
    put
    put_forwarded
    durable
    catch_up
    closing
    hint
    recovery
    sloppy_and_strict
    no_owner_left
    missed
    read_repair
    speculative_read
    failover
    failover_in_another_order
    session
    counter
    siblings
    delete
    condition
    listing
    expired
    expiry
    bucket
    outcome
}
