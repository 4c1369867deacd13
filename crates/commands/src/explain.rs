//! `annulus explain`: shows what each owner has of a key.

use annulus_client::{OwnerCopy, StoredVersion};

use super::{
    failure::Failure,
    output,
    table::Table,
    target::{KeyArguments, Target},
};

/// The table has only the latest versions of each owner. A set has one for each element.
const SHOWN_VERSIONS: usize = 10;

#[derive(clap::Args)]
pub(crate) struct Explain {
    #[command(flatten)]
    place: KeyArguments,
    #[command(flatten)]
    target: Target,
}

impl Explain {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let client = self.target.client()?;
        let explanation = client.explain(&self.place.bucket, self.place.key()).await?;
        if self.target.json {
            return output::json(&explanation);
        }
        // The copies can be explained without it.
        let location = client.locate(&self.place.bucket, self.place.key()).await.ok();
        let group = location
            .and_then(|location| location.group)
            .map(|group| match group.leader {
                Some(leader) => format!(", and in group {}, which {leader} leads", group.number),
                None => format!(", and in group {}, which has no leader", group.number),
            });
        output::line(format!(
            "{} is in partition {}{}\n",
            self.place.shown(),
            explanation.partition,
            group.unwrap_or_default()
        ))?;
        let mut table = Table::new(["OWNER", "STATE", "MISSING", "VERSION", "SIZE", "MODIFIED", "NOTE"]);
        explanation.owners.iter().for_each(|owner| add_rows(owner, &mut table));
        table.print()?;
        output::line(format!("\n{}", explanation.summary.replace(". ", ".\n")))
    }
}

fn add_rows(owner: &OwnerCopy, table: &mut Table<7>) {
    let is_copy_known = matches!(owner.state.as_str(), "current" | "behind");
    let missing = if is_copy_known {
        owner.missing.to_string()
    } else {
        "?".to_owned()
    };
    let (older, latest) = owner
        .versions
        .split_at(owner.versions.len().saturating_sub(SHOWN_VERSIONS));
    let mut rows: Vec<[String; 4]> = latest.iter().map(cells).collect();
    match older.len() + owner.versions_omitted {
        0 if rows.is_empty() => rows.push(Default::default()),
        0 => {}
        count => rows.insert(
            0,
            [
                format!("{count} older ones"),
                String::new(),
                String::new(),
                String::new(),
            ],
        ),
    }
    for [version, size, modified, note] in rows {
        table.row([
            owner.node.clone(),
            owner.state.clone(),
            missing.clone(),
            version,
            size,
            modified,
            note,
        ]);
    }
}

fn cells(version: &StoredVersion) -> [String; 4] {
    let note = match (version.state.as_str(), &version.expires) {
        ("live", Some(expires)) => format!("expires {expires}"),
        ("live", None) => String::new(),
        (state, _) => state.to_owned(),
    };
    [
        version.id.clone(),
        output::bytes(version.bytes),
        version.modified.clone(),
        note,
    ]
}
