//! What released versions offered still exists: commands, flags, routes, parameters, headers and metrics.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::Path;

use serde_json::Value;

use crate::support::{Cluster, run};

const LIST: &str = "tests/surface.txt";
/// Longer lines of the list are continued on the next one, which begins with the same place.
const LINE: usize = 130;

/// By place: the flags of a command, the parameters and headers of a route, or the names of the metrics.
type Surface = BTreeMap<String, BTreeSet<String>>;

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Adds a command and its subcommands, as far as their help shows them.
fn add_command(surface: &mut Surface, command: &[&str]) {
    let help = text(&run(&[command, &["--help"]].concat()).stdout);
    let place = [&["annulus"], command].concat().join(" ");
    let flags = surface.entry(place).or_default();
    let mut is_command = false;
    let mut subcommands = Vec::new();
    for line in help.lines() {
        if !line.starts_with(' ') && !line.is_empty() {
            is_command = line == "Commands:";
        }
        let mut words = line.split_whitespace();
        let first = words.next().unwrap_or_default();
        // A flag may have a short form before it, as in `-f, --file`.
        let flag = if first.len() == 3 && first.ends_with(',') {
            words.next()
        } else {
            Some(first)
        };
        if let Some(flag) = flag.filter(|flag| flag.starts_with("--") && *flag != "--help") {
            flags.insert(flag.trim_end_matches(',').to_owned());
        }
        if is_command && line.starts_with("  ") && !line.starts_with("   ") && first != "help" {
            subcommands.push(first.to_owned());
        }
    }
    for subcommand in subcommands {
        add_command(surface, &[command, &[&subcommand]].concat());
    }
}

/// Adds the routes of an OpenAPI description. Other tests compare it with what nodes do.
fn add_routes(surface: &mut Surface, description: &Value) {
    let resolve = |value: &Value| match value["$ref"].as_str() {
        Some(reference) => description.pointer(&reference[1..]).unwrap().clone(),
        None => value.clone(),
    };
    for (path, entry) in description["paths"].as_object().unwrap() {
        for (method, route) in entry
            .as_object()
            .unwrap()
            .iter()
            .filter(|(key, _)| *key != "parameters")
        {
            let place = format!("{} {path}", method.to_uppercase());
            let items = surface.entry(place).or_default();
            let parameters = [&entry["parameters"], &route["parameters"]];
            for parameter in parameters
                .into_iter()
                .filter_map(Value::as_array)
                .flatten()
                .map(resolve)
            {
                // A request names the member of an exploded object, not the object.
                let member = parameter["schema"]["propertyNames"]["const"].as_str();
                let name = member.or(parameter["name"].as_str()).unwrap();
                match parameter["in"].as_str() {
                    Some("query") => items.insert(format!("?{name}")),
                    Some("header") => items.insert(name.to_owned()),
                    _ => continue,
                };
            }
            for response in route["responses"].as_object().unwrap().values().map(resolve) {
                let headers = response["headers"].as_object().into_iter().flatten();
                items.extend(headers.map(|(name, _)| format!("<{name}")));
            }
        }
    }
}

fn present() -> Surface {
    let mut surface = Surface::new();
    add_command(&mut surface, &[]);
    let cluster = Cluster::start(1);
    add_routes(&mut surface, &cluster.get(0, "/openapi.json").json());
    let metrics = cluster.get(0, "/metrics").text();
    let types = metrics.lines().filter_map(|line| line.strip_prefix("# TYPE "));
    let names = types.filter_map(|line| line.split(' ').next()).map(str::to_owned);
    surface.insert("metrics".to_owned(), names.collect());
    surface
}

fn parse(list: &str) -> Surface {
    let mut surface = Surface::new();
    for line in list.lines().filter(|line| !line.starts_with('#') && !line.is_empty()) {
        let (place, items) = line.split_once(':').expect(line);
        let items = items.split_whitespace().map(str::to_owned);
        surface.entry(place.to_owned()).or_default().extend(items);
    }
    surface
}

fn print(surface: &Surface) -> String {
    let mut list = String::new();
    for (place, items) in surface {
        let mut line = format!("{place}:");
        for item in items {
            if line.len() + item.len() >= LINE {
                writeln!(list, "{line}").unwrap();
                line = format!("{place}:");
            }
            write!(line, " {item}").unwrap();
        }
        writeln!(list, "{line}").unwrap();
    }
    list
}

#[test]
fn nothing_that_was_released_has_disappeared() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(LIST);
    let list = std::fs::read_to_string(&path).unwrap();
    let (mut released, present) = (parse(&list), present());
    let mut missing = Vec::new();
    for (place, items) in &released {
        let known = present.get(place);
        if known.is_none() {
            missing.push(place.clone());
        }
        let gone = items
            .iter()
            .filter(|item| !known.is_some_and(|known| known.contains(*item)));
        missing.extend(gone.map(|item| format!("{place}: {item}")));
    }
    assert!(missing.is_empty(), "programs that use these would fail: {missing:#?}");

    if std::env::var_os("UPDATE_SURFACE").is_some() {
        for (place, items) in present {
            released.entry(place).or_default().extend(items);
        }
        let comment: String = list
            .lines()
            .take_while(|line| line.starts_with('#'))
            .map(|line| format!("{line}\n"))
            .collect();
        std::fs::write(&path, comment + &print(&released)).unwrap();
    }
}
