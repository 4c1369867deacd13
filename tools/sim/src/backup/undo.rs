//! Selects the keys of a span, as `annulus restore --changed-until` does. It writes nothing, so that the other oracles can judge the same run.

use annulus_backup::{Backup, Error, Moment, Selection, Span, Verdict, Wanted};
use rand::RngExt;
use rand::rngs::StdRng;

use super::process::Surroundings;
use super::{time_of, wall_ms};
use crate::oracles::undo::{Undone, UndoneKey};
use crate::plan::backup::PlannedBackup;
use crate::queue::{MILLISECOND, Nanos, SECOND};

/// How long it waits for a majority, and the pause between two tries.
const PATIENCE: (Nanos, Nanos) = (5 * SECOND, 50 * MILLISECOND);
/// The longest time until it would write its keys.
const LONGEST_WAIT: Nanos = 8 * SECOND;

/// `None` if the cluster refuses it.
pub(super) async fn run(
    around: Surroundings,
    planned: PlannedBackup,
    mut rng: StdRng,
) -> Result<Option<Undone>, Error> {
    let (begun, source) = (around.now(), around.source(planned));
    let backup = Backup::open(around.files(), None).await?;
    let range = backup.ranges().last().ok_or(Error::NoPoint)?;
    let from_ms = rng.random_range(range.from_ms..=range.to_ms);
    let point = backup.point(Moment::Point(Some(from_ms))).await?;
    // Keys are busy, so only a span that has just ended has the last change of many.
    let longest_ms = 1 << rng.random_range(4..13);
    let until_ms = from_ms.max(wall_ms(begun) - rng.random_range(0..longest_ms));
    let all = Selection {
        bucket: None,
        keys: Wanted::ALL,
    };
    let mut present = backup.present(&point, &all, &|_, _| {}).await?;
    while present.catch_up(&source).await?.is_some() {
        if around.now() > begun + PATIENCE.0 {
            return Ok(None);
        }
        around.sleep(PATIENCE.1).await;
    }
    let (keys, undo, mut watch) = present.finish(
        Span {
            from_ms,
            until_ms,
            has_late_deletes: rng.random(),
            // The oracle must hold for the widest selection.
            trusts_values: true,
        },
        wall_ms(begun),
    )?;
    if rng.random_bool(0.2) {
        around.sleep(rng.random_range(0..LONGEST_WAIT)).await;
    }
    let mut undone = Undone {
        span_end: time_of(until_ms + 1),
        begun,
        keys: Vec::new(),
    };
    for bucket in point.buckets.keys() {
        let asked = around.now();
        let is_watched = watch.read_on(&source, bucket).await.is_ok();
        for stored in keys.of_bucket(bucket, b"")? {
            let stored = stored?;
            // After a break in the feed, the promise is only about keys that come back.
            if undo.judge(bucket, &stored) == Verdict::Undo
                && (undo.doubt(bucket).is_none() || !stored.newest.has_values())
            {
                undone.keys.push(UndoneKey {
                    name: (bucket.clone(), stored.key.to_vec()),
                    watched_until: (is_watched && !watch.has_changed(bucket, &stored.key)).then_some(asked),
                });
            }
        }
    }
    Ok(Some(undone))
}
