//! Measures what a standby of many buckets costs while nothing changes.

use std::path::Path;
use std::time::Instant;

use super::links::follow;
use super::measured::{Measured, Unit};
use super::probe::cpu_seconds;
use super::{NODES, SMALL, Stage, load, quiet_time};
use crate::arguments::Figures;
use crate::error::Error;

const BUCKETS: u64 = 1000;

pub(super) async fn measure(arguments: &Figures, home: &Path, measured: &mut Measured) -> Result<(), Error> {
    let source = Stage::new(arguments, &home.join("many-buckets")).await?;
    let standby = Stage::new(arguments, &home.join("their-standby")).await?;
    for bucket in 0..BUCKETS {
        load::write_to(&source.urls()[..1], (&format!("b{bucket}"), "key"), 0..10, SMALL).await?;
    }
    let idle = async || {
        let cpu = || {
            [&source, &standby].map(|stage| (0..NODES).map(|node| cpu_seconds(stage.cluster.pid(node))).sum::<f64>())
        };
        tokio::time::sleep(quiet_time(arguments.keys)).await;
        // A link stores its positions once a minute.
        let (before, length) = (cpu(), 4 * quiet_time(arguments.keys));
        tokio::time::sleep(length).await;
        let after = cpu();
        [0, 1].map(|side| 100.0 * (after[side] - before[side]) / length.as_secs_f64())
    };
    let (alone, began) = (idle().await, Instant::now());
    follow(&standby, &source, "*").await?;
    let what = |what: &str| format!("a standby of {BUCKETS} buckets: {what}");
    measured.plain(
        what("time until it follows"),
        began.elapsed().as_secs_f64(),
        Unit::Seconds,
    );
    let linked = idle().await;
    for (side, name) in ["source", "standby"].into_iter().enumerate() {
        measured.plain(
            what(&format!("share of a core that the idle {name} takes alone")),
            alone[side],
            Unit::Percent,
        );
        measured.slower(
            what("per cent of a core that the link adds to that"),
            linked[side] - alone[side],
            2.0,
        );
    }
    Ok(())
}
