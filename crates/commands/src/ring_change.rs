//! `annulus ring add`, `remove`, `replace`, `set`, `pin`, `unpin`, `grow` and `recover`: each shows what the change would move, asks, and begins it. Also
//! `annulus ring changes` and `cancel`.

use std::{collections::BTreeSet, time::Duration};

use annulus_client::{
    Client, Error, Liveness, Member, MemberSettings, Outcome, RingChange, RingChangeStatus, RingPlan,
};

use super::{consent::Consent, failure::Failure, output, table::Table, target::Target};

/// How often to ask for the progress of a change.
const INTERVAL: Duration = Duration::from_millis(500);

/// How many more times to ask for a change that a node does not know.
const LOOKS: u32 = 20;

/// The options of all commands that change the ring.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Only show what would move; change nothing
    #[arg(long, conflicts_with_all = ["yes", "wait"])]
    pub(super) plan: bool,
    /// Begin without asking
    #[arg(long)]
    pub(super) yes: bool,
    /// Wait until the change has settled, and show its progress; Ctrl-C ends only the waiting, not the change
    #[arg(long)]
    pub(super) wait: bool,
    #[command(flatten)]
    pub(super) target: Target,
}

#[derive(clap::Subcommand)]
pub(crate) enum Change {
    /// Give nodes a share of the data
    Add {
        /// Nodes that have joined the cluster and store no data yet; machine:NAME stands for all such nodes of a machine
        #[arg(required = true)]
        nodes: Vec<String>,
        /// Keep the buckets without regions in these regions, such as eu or eu,us; see `annulus ring pin`
        #[arg(long, value_name = "REGION", value_delimiter = ',')]
        pin: Vec<String>,
        #[command(flatten)]
        options: Options,
    },
    /// Move the data of nodes to the others, so that they can be stopped
    Remove {
        /// Nodes that own data; machine:NAME stands for all nodes of a machine
        #[arg(required = true)]
        nodes: Vec<String>,
        /// The nodes are down and will not return; writes that only they have are lost
        #[arg(long)]
        lost: bool,
        #[command(flatten)]
        options: Options,
    },
    /// Move the data of a node to a new one
    Replace {
        /// The node to remove, or machine:NAME; if it is down, it counts as lost, and writes that only it has are lost
        old: String,
        /// The node that takes its place, or a machine with as many nodes; it must have joined the cluster
        new: String,
        #[command(flatten)]
        options: Options,
    },
    /// Change a node's capacity, machine, zone or region, or rename a region
    Set {
        /// The nodes; machine:NAME stands for all nodes of a machine
        #[arg(required = true, value_name = "NODE")]
        nodes: Vec<String>,
        /// Their share of the data, relative to other nodes: 0.01 to 1000
        #[arg(long, required_unless_present_any = ["machine", "zone", "region"])]
        capacity: Option<f64>,
        /// The machine that they share, or '' for none; the copies of a key are spread over machines
        #[arg(long)]
        machine: Option<String>,
        /// Their zone; the copies of a key are spread over zones
        #[arg(long)]
        zone: Option<String>,
        /// Their region; buckets can say in which regions their copies live. With all nodes of a region, this renames it
        #[arg(long)]
        region: Option<String>,
        #[command(flatten)]
        options: Options,
    },
    /// Keep the buckets without regions of their own in these regions
    Pin {
        /// The regions whose nodes store these buckets; copies on other nodes move there
        #[arg(required = true, value_name = "REGION", value_delimiter = ',')]
        regions: Vec<String>,
        #[command(flatten)]
        options: Options,
    },
    /// Spread the buckets without regions of their own over all nodes again
    Unpin {
        #[command(flatten)]
        options: Options,
    },
    /// Split each partition into two, for clusters of more than 200 nodes; this cannot be undone. To add nodes, use `add`
    Grow {
        /// The new number of partitions [default: twice as many]
        #[arg(long)]
        partitions: Option<usize>,
        #[command(flatten)]
        options: Options,
    },
    /// Remove nodes that will never return, if `remove --lost` is refused or the node that ran `recover` is lost too; or reopen keys that have lost most of their copies, with --accept-loss
    Recover {
        /// The nodes that are down and will not return, or machine:NAME; writes that only they have are lost
        #[arg(required_unless_present = "accept_loss")]
        lost: Vec<String>,
        /// Open the keys that have lost most of their copies, with what the other copies have; acknowledged writes may be lost
        #[arg(long)]
        accept_loss: bool,
        #[command(flatten)]
        options: Options,
    },
}

/// Says how to find out whether the voters have decided after all.
fn undecided(error: Error) -> Failure {
    match error.outcome() {
        Some(Outcome::Unknown) => Failure::new(error.to_string())
            .advise("Run `annulus ring changes` to see what was decided, before you repeat the command."),
        _ => error.into(),
    }
}

impl Change {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let mut change = RingChange::default();
        let options = match self {
            Self::Add { nodes, pin, options } => {
                (change.add, change.pin) = (nodes, (!pin.is_empty()).then_some(pin));
                options
            }
            Self::Remove { nodes, lost, options } => {
                *(if lost { &mut change.lost } else { &mut change.remove }) = nodes;
                options
            }
            Self::Replace { old, new, options } => {
                change.replace.insert(old, new);
                options
            }
            Self::Set {
                nodes,
                capacity,
                machine,
                zone,
                region,
                options,
            } => {
                let settings = MemberSettings {
                    capacity,
                    zone,
                    machine,
                    region,
                };
                change.set = nodes.into_iter().map(|node| (node, settings.clone())).collect();
                options
            }
            Self::Pin { regions, options } => {
                change.pin = Some(regions);
                options
            }
            Self::Unpin { options } => {
                change.pin = Some(Vec::new());
                options
            }
            Self::Grow { partitions, options } => {
                change.partitions = Some(match partitions {
                    Some(partitions) => partitions,
                    None => 2 * options.target.client()?.ring().await?.partitions,
                });
                options
            }
            Self::Recover {
                lost,
                accept_loss,
                options,
            } => {
                (change.recover, change.lost, change.accept_loss) = (!lost.is_empty(), lost, accept_loss);
                options
            }
        };
        options.make(change).await
    }
}

impl Options {
    pub(super) async fn make(self, change: RingChange) -> Result<(), Failure> {
        let client = self.target.client()?;
        let by_nodes = with_node_names(&client, &change).await?;
        let leaving: Vec<&String> = by_nodes.lost.iter().chain(by_nodes.replace.keys()).collect();
        if !leaving.is_empty() {
            await_verdict(&client, &leaving).await?;
        }
        let Some(begun) = self.begin(&client, &change).await? else {
            return Ok(());
        };
        let id = begun.id.clone().unwrap_or_default();
        if change.accept_loss && change.lost.is_empty() {
            return self.reopen(&client, &begun).await;
        }

        if self.wait {
            let status = show_until_settled(&client, id, self.target.json, !change.lost.is_empty()).await?;
            check_members(&client, &by_nodes).await?;
            return self.target.print_if_json(&status);
        }
        if self.target.json {
            output::json(&begun)
        } else if !change.lost.is_empty() && is_cancelled(&client, &id).await {
            let removal = if begun.nodes.is_empty() {
                ""
            } else {
                ", and a second change then removes these nodes"
            };
            output::line(format!(
                "\nchange {id} is being cancelled without the lost nodes{removal}; `annulus ring changes` shows the progress"
            ))
        } else {
            // The removal of a lost node often cannot be cancelled.
            let undo = if change.lost.is_empty() {
                ", `annulus ring cancel` cancels it"
            } else {
                ""
            };
            output::line(format!(
                "\nchange {id} has begun; `annulus ring changes` shows its progress{undo}"
            ))
        }
    }

    /// Begins a change as its plan has shown it. If the ring has changed since, there is another plan. `None` if only the plan is wanted.
    async fn begin(&self, client: &Client, change: &RingChange) -> Result<Option<RingPlan>, Failure> {
        while let Some(plan) = self.agreed_plan(client, change).await? {
            let planned = RingChange {
                if_epoch: Some(plan.epoch),
                ..change.clone()
            };
            let error = match client.change_ring(&planned).await {
                Ok(begun) => return Ok(Some(begun)),
                Err(error) => error,
            };
            let is_refused = error.status() == Some(409) && error.outcome() != Some(Outcome::Unknown);
            if !is_refused || client.ring().await?.epoch <= plan.epoch {
                return Err(undecided(error));
            }
            eprintln!("\nthe ring has changed meanwhile, so here is a new plan\n");
        }
        Ok(None)
    }

    /// Shows the plan of a change, and asks whether to begin it. `None` if only the plan is wanted.
    async fn agreed_plan(&self, client: &Client, change: &RingChange) -> Result<Option<RingPlan>, Failure> {
        let plan = client.plan_ring(change).await?;
        if !self.target.json {
            print_plan(&plan)?;
        } else if self.plan {
            output::json(&plan)?;
        }
        if !self.plan {
            Consent { yes: self.yes }.ask("\nBegin this change?")?;
        }
        Ok((!self.plan).then_some(plan))
    }

    /// Follows a request that only accepts a loss. It moves no data, so it is no change of the ring.
    async fn reopen(&self, client: &Client, begun: &RingPlan) -> Result<(), Failure> {
        let is_waiting = |groups: annulus_client::Groups| groups.closed + groups.without_leader > 0;
        while self.wait && client.replication().await?.groups.is_some_and(is_waiting) {
            tokio::time::sleep(INTERVAL).await;
        }
        if self.target.json {
            return output::json(begun);
        }
        output::line("\nthe loss is accepted; the keys serve again within seconds, or once empty nodes are refilled")
    }
}

/// False if no node answers. The request that the caller reports has succeeded anyway.
async fn is_cancelled(client: &Client, id: &str) -> bool {
    let status = client.ring_change(id).await;
    status.is_ok_and(|status| status.state == "cancelled")
}

/// The change with the nodes of the machines that it names. If they are unknown, the node that plans it says why.
async fn with_node_names(client: &Client, change: &RingChange) -> Result<RingChange, Failure> {
    if !change.names_machines() {
        return Ok(change.clone());
    }
    let (cluster, ring) = (client.cluster().await?, client.ring().await?);
    let by_nodes = change.with_node_names(&cluster.nodes, |name| ring.has(name));
    Ok(by_nodes.unwrap_or_else(|_| change.clone()))
}

/// Waits until each of these nodes is either alive or down. A node that has just died is suspect for some seconds.
async fn await_verdict(client: &Client, nodes: &[&String]) -> Result<(), Failure> {
    let is_suspect = |member: &&Member| member.state == Liveness::Suspect && nodes.contains(&&member.name);
    let mut shown = None;
    while let Some(suspect) = client.cluster().await?.nodes.iter().find(is_suspect) {
        if shown.as_ref() != Some(&suspect.name) {
            eprintln!("{} does not answer; waiting until it counts as down", suspect.name);
            shown = Some(suspect.name.clone());
        }
        tokio::time::sleep(INTERVAL).await;
    }
    Ok(())
}

pub(super) fn print_plan(plan: &RingPlan) -> Result<(), Failure> {
    if plan.moves.copies == 0 && plan.nodes.is_empty() {
        output::line(format!("moves no data; takes about {} s", plan.estimated_seconds))?;
        return print_warnings(plan);
    }
    output::line(format!(
        "moves {} copies ({:.1} % of the data, about {}); takes about {} s\n",
        plan.moves.copies,
        100.0 * plan.moves.share,
        output::bytes(plan.moves.bytes),
        plan.estimated_seconds
    ))?;
    let mut table = Table::new(["NODE", "COPIES BEFORE", "AFTER", "RECEIVES"]);
    for node in &plan.nodes {
        table.row([
            node.name.clone(),
            node.copies_before.to_string(),
            node.copies_after.to_string(),
            output::bytes(node.bytes_in),
        ]);
    }
    table.print()?;
    print_warnings(plan)
}

fn print_warnings(plan: &RingPlan) -> Result<(), Failure> {
    let mut warnings = plan.warnings.iter();
    warnings.try_for_each(|warning| output::line(format!("\nwarning: {warning}")))
}

/// Makes sure that the ring has the members that a change has asked for. Otherwise a script might delete a node that still has data.
async fn check_members(client: &Client, change: &RingChange) -> Result<(), Failure> {
    let ring = client.ring().await?;
    let has = |name: &&String| ring.has(name);
    let (old, new) = (change.replace.keys(), change.replace.values());
    if let Some(node) = change.remove.iter().chain(&change.lost).chain(old).find(has) {
        return Err(Failure::new(format!(
            "{node} still has data, because the change was replaced by another one; run the command again"
        )));
    }
    match change.add.iter().chain(new).find(|name| !has(name)) {
        Some(node) => Err(Failure::new(format!(
            "{node} has no data, because the change was replaced by another one; run the command again"
        ))),
        None => Ok(()),
    }
}

/// Shows the progress of a change until it has settled. If it is cancelled because nodes were declared lost, another change removes them.
/// `may_go_on`: whether to follow that one.
pub(super) async fn show_until_settled(
    client: &Client,
    mut id: String,
    json: bool,
    may_go_on: bool,
) -> Result<RingChangeStatus, Failure> {
    let mut shown = String::new();
    loop {
        let status = look(client, &id).await?;
        let line = describe(&status);
        if !json && line != shown {
            output::line(&line)?;
            shown = line;
        }
        let is_over = status.waiting_for.is_empty();
        match status.state.as_str() {
            "settled" => return Ok(status),
            "cancelled" if is_over => match client.ring_changes().await?.into_iter().next() {
                Some(next) if may_go_on && next.id != id && next.state != "cancelled" => id = next.id,
                _ => return Err(Failure::new(format!("change {id} was cancelled"))),
            },
            _ => tokio::time::sleep(INTERVAL).await,
        }
    }
}

/// The status of a change that exists. The node that is asked may hear of it only now, for example because it has just started.
async fn look(client: &Client, id: &str) -> Result<RingChangeStatus, Failure> {
    let mut looks = LOOKS;
    loop {
        match client.ring_change(id).await {
            Err(error) if error.status() == Some(404) && looks > 0 => looks -= 1,
            status => return Ok(status?),
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

fn describe(status: &RingChangeStatus) -> String {
    let mut text = format!("change {}: {}", status.id, status.state);
    if status.copies > 0 {
        text.push_str(&format!(", {} of {} copies moved", status.copies_moved, status.copies));
    }
    // The numbers already show the progress of nodes that can be reached.
    for waiting in status.waiting_for.iter().filter(|waiting| !waiting.reachable) {
        text.push_str(&format!("\n  waiting for {}: {}", waiting.node, waiting.why));
    }
    text
}

/// `annulus ring changes --wait`.
pub(crate) async fn wait(target: &Target) -> Result<(), Failure> {
    let client = target.client()?;
    let latest = client.ring_changes().await?.into_iter().next();
    let latest = latest.ok_or_else(|| Failure::new("the ring has never been changed"))?;
    let status = show_until_settled(&client, latest.id, target.json, false).await?;
    target.print_if_json(&status)
}

/// `annulus ring changes`.
pub(crate) async fn list(target: &Target) -> Result<(), Failure> {
    let changes = target.client()?.ring_changes().await?;
    if target.json {
        return output::json(&changes);
    }
    if changes.is_empty() {
        return output::line("the ring has never been changed");
    }
    let mut table = Table::new(["ID", "STATE", "COPIES MOVED", "SIZE"]);
    for change in &changes {
        table.row([
            change.id.clone(),
            change.state.clone(),
            format!("{} of {}", change.copies_moved, change.copies),
            output::bytes(change.bytes),
        ]);
    }
    table.print()?;
    let waiting = |change: &RingChangeStatus| {
        let each = change.waiting_for.iter();
        let lines = each.map(|waiting| format!("\nchange {} waits for {}: {}", change.id, waiting.node, waiting.why));
        lines.collect::<BTreeSet<_>>()
    };
    let waiting: String = changes.iter().flat_map(waiting).collect();
    if !waiting.is_empty() {
        output::line(waiting)?;
    }
    Ok(())
}

/// `annulus ring cancel`.
pub(crate) async fn cancel(id: Option<String>, target: &Target) -> Result<(), Failure> {
    let client = target.client()?;
    let id = match id {
        Some(id) => id,
        None => {
            let changes = client.ring_changes().await?;
            let is_ending = |change: &&RingChangeStatus| change.state == "cancelled" && !change.waiting_for.is_empty();
            if let Some(change) = changes.iter().find(is_ending) {
                return Err(Failure::new(format!(
                    "change {} is already being cancelled\n{}",
                    change.id,
                    describe(change)
                )));
            }
            let current = changes.into_iter().find(RingChangeStatus::is_in_progress);
            current
                .ok_or_else(|| Failure::new("no change of the ring is in progress"))?
                .id
        }
    };
    let status = client.cancel_ring_change(&id).await.map_err(undecided)?;
    if target.json {
        output::json(&status)
    } else if status.waiting_for.is_empty() {
        output::line(format!("change {id} is cancelled; the old owners keep the data"))
    } else {
        output::line(format!(
            "change {id} is being cancelled; `annulus ring changes` shows what it waits for"
        ))
    }
}

#[cfg(test)]
mod tests {
    use std::{
        io::{Read as _, Write as _},
        net::TcpListener,
        thread,
    };

    use super::*;

    #[test]
    fn a_change_that_a_node_does_not_know_yet_is_asked_for_again() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("bound");
        let node = thread::spawn(move || {
            let change = r#"{"id":"7","state":"settled","copies_moved":1,"copies":1,"bytes_moved":1,"bytes":1,"waiting_for":[]}"#;
            let unknown = r#"{"type":"urn:annulus:problem:no-such-ring-change","title":"","status":404,"detail":""}"#;
            for (status, body) in [("404 Not Found", unknown), ("200 OK", change)] {
                let (mut socket, _) = listener.accept().expect("a client");
                let _ = socket.read(&mut [0; 4096]).expect("a request");
                let length = body.len();
                let answer = format!(
                    "HTTP/1.1 {status}\r\ncontent-type: application/json\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{body}"
                );
                socket.write_all(answer.as_bytes()).expect("the client reads");
            }
        });
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let client = Client::new([address.to_string()]).expect("a valid address");
        let status = runtime.expect("a runtime").block_on(look(&client, "7"));
        assert_eq!(status.ok().map(|status| status.state).as_deref(), Some("settled"));
        node.join().expect("no panic");
    }
}
