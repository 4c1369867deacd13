//! `annulus-sim` runs seeds, checks the promises, and shrinks each run that breaks one.
//!
//! Exit status: 0 if all checks pass, 1 if one fails, 2 if the arguments or the plan are invalid.

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use annulus_mutants::Mutant;
use annulus_sim::{Campaign, Plan, Readable, Scope, Shape, Summary, broken_lines, campaign, explain, run_safely};
use clap::Parser;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Random first seeds are below this, so that they are short enough to type.
const FRESH_SEEDS: u64 = 1_000_000_000;

/// Simulate whole clusters: real nodes on a simulated clock, network and disk.
#[derive(Parser)]
#[command(name = "cargo xtask sim", about, version)]
struct Arguments {
    /// Number of seeds to run. The default is 100, or no limit with --minutes.
    #[arg(long)]
    seeds: Option<u64>,
    /// The first seed. The default is random, but 0 with --twice, --measure, --mutant and --mutants.
    #[arg(long)]
    first_seed: Option<u64>,
    /// Run only this seed. If it breaks a promise, shrink it.
    #[arg(long, conflicts_with_all = ["seeds", "first_seed", "minutes"])]
    seed: Option<u64>,
    /// With --seed or --plan: print every event. If the run breaks a promise, print the shrunk run.
    #[arg(long)]
    trace: bool,
    /// With --trace: print the whole run, not the shrunk one.
    #[arg(long, requires = "trace")]
    whole: bool,
    /// If a run breaks a promise, write its shrunk plan to this file. With many seeds, it is a directory.
    #[arg(long)]
    save: Option<PathBuf>,
    /// Run the plan in this file.
    #[arg(long, conflicts_with_all = ["seed", "seeds", "first_seed", "minutes"])]
    plan: Option<PathBuf>,
    /// Start no new seed after this many minutes.
    #[arg(long)]
    minutes: Option<f64>,
    /// Number of threads. The default is the number of processors.
    #[arg(long)]
    jobs: Option<NonZeroUsize>,
    /// Use exactly these faults in every run. Separate the names with commas.
    #[arg(long, value_delimiter = ',')]
    faults: Vec<String>,
    /// Use exactly these workloads in every run. Separate the names with commas.
    #[arg(long, value_delimiter = ',')]
    workloads: Vec<String>,
    /// Number of nodes that form the cluster, 3 to 9. By default the seed decides.
    #[arg(long, value_parser = clap::value_parser!(u8).range(3..=9))]
    nodes: Option<u8>,
    /// Number of members outside the ring, 0 to 2. They join after the cluster has formed. By default the seed decides.
    #[arg(long, value_parser = clap::value_parser!(u8).range(0..=2))]
    joiners: Option<u8>,
    /// Number of readers of change feeds. By default the seed decides.
    #[arg(long)]
    readers: Option<u8>,
    /// Number of regions that the nodes are in, 1 to 3. By default the seed decides.
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=3))]
    regions: Option<u8>,
    /// Run several linked clusters, in this shape or in one that the seed draws. By default, one seed in 16 does.
    #[arg(long, value_name = "SHAPE", conflicts_with_all = ["regions", "workloads", "readers", "joiners"])]
    links: Option<Option<Shape>>,
    /// With --links: each link covers all buckets. By default, that is so in one run of three.
    #[arg(long, requires = "links")]
    all_buckets: bool,
    /// Give every run strong buckets. By default, one seed in four has them.
    #[arg(long, conflicts_with_all = ["links", "measure"])]
    strong: bool,
    /// Back up the cluster in every run. By default, one seed in four does.
    #[arg(long, conflicts_with_all = ["links", "measure"])]
    backup: bool,
    /// Report failures without shrinking them.
    #[arg(long)]
    no_shrink: bool,
    /// List all faults and workloads.
    #[arg(long)]
    list: bool,
    /// Run every seed twice and compare the hashes of the two traces.
    #[arg(long)]
    twice: bool,
    /// Measure speed: five nodes, 50 requests per simulated second, no faults.
    #[arg(long)]
    measure: bool,
    /// Plant each known bug in turn, or only the named ones. Fails unless the simulator finds all of them. Separate the names with commas.
    #[arg(long, num_args = 0.., value_delimiter = ',', value_name = "MUTANTS")]
    mutants: Option<Vec<String>>,
    /// Plant this known bug, and run seeds as usual.
    #[arg(long, conflicts_with = "mutants")]
    mutant: Option<String>,
}

impl Arguments {
    fn seeds(&self) -> u64 {
        let unbounded = self.minutes.map(|_| u64::MAX);
        self.seeds.or(unbounded).unwrap_or(100)
    }

    /// The first seed. If it is random, this prints the command that repeats the run.
    fn first_seed(&self) -> u64 {
        let is_repeatable = self.twice || self.measure || self.mutants.is_some() || self.mutant.is_some();
        match self.first_seed {
            Some(first) => first,
            None if is_repeatable => 0,
            None => {
                let first = rand::random_range(0..FRESH_SEEDS);
                let seeds = self.seeds.map_or(String::new(), |seeds| format!(" --seeds {seeds}"));
                let minutes = self
                    .minutes
                    .map_or(String::new(), |minutes| format!(" --minutes {minutes}"));
                println!(
                    "first seed {first}; repeat with: cargo xtask sim --first-seed {first}{seeds}{minutes}{}",
                    narrowed(self)
                );
                first
            }
        }
    }
}

fn main() -> ExitCode {
    let arguments = match Arguments::try_parse() {
        Ok(arguments) => arguments,
        Err(error) if error.use_stderr() => {
            let text = error.render().to_string();
            eprintln!("{}", text.lines().next().unwrap_or_default());
            return ExitCode::from(2);
        }
        Err(error) => {
            let _ = error.print();
            return ExitCode::SUCCESS;
        }
    };
    let scope = Scope {
        faults: arguments.faults.clone(),
        workloads: arguments.workloads.clone(),
        nodes: arguments.nodes.map(usize::from),
        joiners: arguments.joiners.map(usize::from),
        readers: arguments.readers.map(usize::from),
        regions: arguments.regions.map(usize::from),
        links: arguments.links,
        all_buckets: arguments.all_buckets.then_some(true),
        strong: arguments.strong,
        backup: arguments.backup.then_some(true),
        measure: arguments.measure.then_some((5, 50, 100)),
    };
    if let Err(error) = scope.check() {
        eprintln!("error: {error}");
        return ExitCode::from(2);
    }
    let mut named = arguments.mutants.iter().flatten().chain(&arguments.mutant);
    let unknown = named.find(|name| Mutant::named(name).is_none());
    let mutant = match unknown
        .or(arguments.mutant.as_ref())
        .map(|name| (name, Mutant::named(name)))
    {
        Some((name, None)) => {
            let known = Mutant::ALL.map(|mutant| format!("{mutant:?}")).join(", ");
            eprintln!("error: unknown mutant `{name}`; the known ones are {known}");
            return ExitCode::from(2);
        }
        Some(_) | None
            if (arguments.mutants.is_some() || arguments.mutant.is_some()) && !annulus_mutants::CAN_PLANT =>
        {
            eprintln!("error: this build cannot plant bugs; use `cargo xtask sim`, which has debug assertions");
            return ExitCode::from(2);
        }
        Some((_, mutant)) => mutant,
        None => None,
    };
    annulus_mutants::plant(mutant);
    // A panic is reported as a broken promise, together with its seed. Its backtrace is shown only on request.
    if std::env::var_os("RUST_BACKTRACE").is_none() {
        std::panic::set_hook(Box::new(|_| {}));
    }
    let passes = match arguments.seed {
        _ if arguments.list => list(),
        _ if arguments.mutants.is_some() => hunt(&arguments),
        Some(seed) => one(&Plan::draw(seed, &scope), &arguments),
        None if arguments.plan.is_some() => match arguments.plan.as_deref().map(read_plan) {
            Some(Ok(plan)) => one(&plan, &arguments),
            Some(Err(error)) => {
                eprintln!("error: {error}");
                return ExitCode::from(2);
            }
            None => true,
        },
        None if arguments.twice => twice(&arguments, &scope),
        None => many(&arguments, scope, mutant),
    };
    ExitCode::from(u8::from(!passes))
}

fn list() -> bool {
    println!("faults:");
    for (name, about, standing) in annulus_sim::faults() {
        println!("  {name:18} {about}{standing}");
    }
    println!("workloads: {}", annulus_sim::workloads().join(", "));
    true
}

fn jobs(arguments: &Arguments) -> usize {
    let all = || std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
    arguments.jobs.map_or_else(all, NonZeroUsize::get)
}

fn read_plan(path: &Path) -> Result<Plan, String> {
    let text = std::fs::read_to_string(path).map_err(|error| format!("{}: {error}", path.display()))?;
    Plan::read(&text).map_err(|error| format!("{}: {error}", path.display()))
}

fn one(plan: &Plan, arguments: &Arguments) -> bool {
    let report = run_safely(plan, if arguments.whole { Readable::Yes } else { Readable::No });
    if arguments.whole {
        show(&plan.describe());
        show(&report.lines);
    }
    println!(
        "seed {}: {} requests, {} succeeded, trace {:016x}",
        plan.seed, report.operations, report.succeeded, report.hash
    );
    let prints_shrunk = arguments.trace && !arguments.whole;
    if report.violations.is_empty() {
        if prints_shrunk {
            show(&run_safely(plan, Readable::Yes).lines);
        }
        return true;
    }
    // Shrinking can take minutes.
    show(&broken_lines(plan.seed, &report.violations));
    let shrunk = (!arguments.no_shrink).then(|| explain(plan, report));
    shrunk.iter().for_each(|failure| show(&failure.shrunk_lines()));
    let smallest = shrunk.as_ref().map_or(plan, |failure| &failure.smallest);
    if prints_shrunk {
        show(&run_safely(smallest, Readable::Yes).lines);
    }
    if let Some(path) = &arguments.save {
        save(smallest, path);
    }
    false
}

fn save(plan: &Plan, path: &Path) {
    let folder = path.parent().map_or(Ok(()), std::fs::create_dir_all);
    match folder.and_then(|()| std::fs::write(path, plan.write())) {
        Ok(()) => println!("the plan was written to {}", path.display()),
        Err(error) => eprintln!("error: cannot write the plan to {}: {error}", path.display()),
    }
}

fn show(lines: &[String]) {
    lines.iter().for_each(|line| println!("{line}"));
}

fn many(arguments: &Arguments, scope: Scope, mutant: Option<Mutant>) -> bool {
    let campaign_ = Campaign {
        first: arguments.first_seed(),
        seeds: arguments.seeds(),
        within: arguments.minutes.map(|minutes| {
            // Values that are not a valid duration mean no limit.
            Duration::try_from_secs_f64(minutes * 60.0).unwrap_or(Duration::MAX)
        }),
        jobs: jobs(arguments),
        scope,
        mutant,
        shrinks: !arguments.no_shrink,
    };
    let progress = Mutex::new((Instant::now(), 0));
    let summary = campaign(&campaign_, &|summary| {
        let (at, failures) = &mut *progress.lock().expect("progress does not panic");
        for failure in &summary.failures[*failures..] {
            failure.lines().iter().for_each(|line| println!("{line}"));
            let narrowed = narrowed(arguments);
            println!("repeat with: cargo xtask sim --seed {} --trace{narrowed}", failure.seed);
            if let Some(directory) = &arguments.save {
                save(&failure.smallest, &directory.join(format!("{}.json", failure.seed)));
            }
        }
        *failures = summary.failures.len();
        if at.elapsed() > Duration::from_secs(5) {
            *at = Instant::now();
            let seconds = summary.took.as_secs_f64();
            eprintln!("{} seeds, {failures} failures, {seconds:.0} s", summary.seeds);
        }
    });
    print(&summary, campaign_.jobs);
    summary.failures.is_empty()
}

/// The other arguments that affect what a seed draws. They are needed to repeat a run.
fn narrowed(arguments: &Arguments) -> String {
    let list = |name: &str, values: &[String]| {
        if values.is_empty() {
            String::new()
        } else {
            format!(" --{name} {}", values.join(","))
        }
    };
    let mutant = arguments
        .mutant
        .iter()
        .map(|mutant| format!(" --mutant {mutant}"))
        .collect::<String>();
    let nodes = arguments
        .nodes
        .map_or(String::new(), |nodes| format!(" --nodes {nodes}"));
    let joiners = arguments
        .joiners
        .map_or(String::new(), |joiners| format!(" --joiners {joiners}"));
    let readers = arguments
        .readers
        .map_or(String::new(), |readers| format!(" --readers {readers}"));
    let regions = arguments
        .regions
        .map_or(String::new(), |regions| format!(" --regions {regions}"));
    let links = arguments.links.map_or(String::new(), |shape| {
        let name = shape.map_or(String::new(), |shape| format!(" {shape:?}").to_lowercase());
        format!(" --links{name}")
    });
    list("faults", &arguments.faults)
        + &list("workloads", &arguments.workloads)
        + &nodes
        + &joiners
        + &readers
        + &regions
        + &links
        + if arguments.all_buckets { " --all-buckets" } else { "" }
        + if arguments.strong { " --strong" } else { "" }
        + &mutant
}

fn print(summary: &Summary, jobs: usize) {
    println!(
        "{} seeds, {:.1} simulated hours: {} requests, {} succeeded, {} node restarts, {} events",
        summary.seeds,
        summary.simulated.as_secs_f64() / 3600.0,
        summary.operations,
        summary.succeeded,
        summary.restarts,
        summary.events,
    );
    let faults: Vec<String> = summary
        .faults
        .iter()
        .map(|(name, count)| format!("{name} {count}"))
        .collect();
    println!(
        "faults: {}",
        if faults.is_empty() {
            "none".to_owned()
        } else {
            faults.join(", ")
        }
    );
    println!(
        "slowest convergence: all owners agreed {:.1} s after the last request",
        summary.slowest_convergence.as_secs_f64()
    );
    let (judged, excused) = summary.judged;
    println!("strong buckets: {judged} requests were judged, and lost disks excused {excused}");
    println!(
        "backups: {} points were restored and checked, and {} keys of spans",
        summary.restores, summary.undone_keys
    );
    println!("change feeds: readers had to begin again {} times", summary.begun_again);
    println!(
        "{:.0} s: {:.1} seeds per second, {:.0} simulated seconds per second and thread",
        summary.took.as_secs_f64(),
        summary.seeds as f64 / summary.took.as_secs_f64().max(1e-9),
        summary.speed() / jobs as f64,
    );
    println!("violations: {}", summary.failures.len());
}

/// Runs each seed twice. Returns whether both traces were equal for all seeds.
fn twice(arguments: &Arguments, scope: &Scope) -> bool {
    let mut is_same = true;
    let first = arguments.first_seed();
    for seed in first..first.saturating_add(arguments.seeds()) {
        let plan = Plan::draw(seed, scope);
        let hashes = [(); 2].map(|()| run_safely(&plan, Readable::No).hash);
        if hashes[0] != hashes[1] {
            println!(
                "seed {seed}: the first trace is {:016x}, the second {:016x}",
                hashes[0], hashes[1]
            );
            is_same = false;
        }
    }
    println!(
        "{} seeds, each run twice: {}",
        arguments.seeds(),
        if is_same { "equal traces" } else { "traces differ" }
    );
    is_same
}

fn hunt(arguments: &Arguments) -> bool {
    use annulus_sim::hunt::{SEEDS, hunt};
    let named = arguments.mutants.iter().flatten();
    let mut mutants: Vec<Mutant> = named.filter_map(|name| Mutant::named(name)).collect();
    if mutants.is_empty() {
        mutants.extend(Mutant::ALL);
    }
    let hunted = hunt(
        &mutants,
        arguments.first_seed(),
        jobs(arguments),
        &|hunted| match &hunted.found {
            Some((seed, violation)) => println!(
                "{:?}: found by seed {seed}, in {:.1} s: {}: {}",
                hunted.mutant,
                hunted.took.as_secs_f64(),
                violation.promise,
                violation.detail
            ),
            None => println!(
                "{:?}: NOT FOUND in {SEEDS} seeds, {:.1} s",
                hunted.mutant,
                hunted.took.as_secs_f64()
            ),
        },
    );
    let missed = hunted.iter().filter(|hunted| hunted.found.is_none()).count();
    println!("{} planted bugs, {missed} not found", hunted.len());
    missed == 0
}
