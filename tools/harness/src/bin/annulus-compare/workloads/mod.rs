//! Runs the core workloads of the Yahoo! Cloud Serving Benchmark (YCSB), each with more and more clients.

mod plot;
mod report;

use annulus_workload::{Keys, LONGEST_SCAN, Mix, Operation, Workload};
use rand::RngExt;

use self::report::Point;
pub(crate) use self::report::{Curve, Report};
use crate::connection::Connection;
use crate::error::Result;
use crate::load::{Load, Target, name};

/// The exponent of YCSB's zipf distribution.
const SKEW: f64 = 0.99;

/// Those that add keys come last, because a faster system adds more. D adds most, and hardly reads the others.
pub(crate) const ORDER: [Workload; 6] = [
    Workload::A,
    Workload::B,
    Workload::C,
    Workload::F,
    Workload::E,
    Workload::D,
];

/// Measures these workloads on a system without keys.
pub(crate) async fn measure(load: &Load, target: &Target, title: &str, workloads: &[Workload]) -> Result<Vec<Curve>> {
    load.fill(target).await?;
    let (mut count, mut curves) = (load.keys as u64, Vec::new());
    for workload in ORDER.into_iter().filter(|workload| workloads.contains(workload)) {
        let has_scans = workload == Workload::E;
        if has_scans {
            let index = async |connection: &mut Connection, key| connection.index(&name(key)).await;
            annulus_harness::for_each(0..count, target.connect(load.clients).await?, index).await?;
        }
        let (keys, mix) = (Keys::of(workload, count, SKEW), Mix::of(workload));
        let operate = async |connection: &mut Connection| {
            let (key, operation) = (name(keys.next(&mut rand::rng())), mix.next(&mut rand::rng()));
            match operation {
                Operation::Get => connection.read(&key).await,
                Operation::Put => connection.write(&key, load.value()).await,
                Operation::ReadAndWrite => {
                    connection.read(&key).await?;
                    connection.write(&key, load.value()).await
                }
                Operation::Scan => {
                    let length = rand::rng().random_range(1..=LONGEST_SCAN);
                    connection.scan(&key, length).await
                }
                Operation::Insert => {
                    let index = keys.begin_insert();
                    connection.write(&name(index), load.value()).await?;
                    if has_scans {
                        connection.index(&name(index)).await?;
                    }
                    keys.end_insert(index);
                    Ok(())
                }
            }
        };
        let mut points = Vec::new();
        for clients in client_counts(load.clients) {
            points.push(Point::new(
                clients,
                &load.measure_with(clients, target, &operate).await?,
            ));
        }
        count = keys.count();
        curves.push(Curve::new(workload, title, points));
    }
    Ok(curves)
}

/// 1, 4, 16 and so on, and then `most`.
fn client_counts(most: usize) -> impl Iterator<Item = usize> {
    let powers = std::iter::successors(Some(1), |clients| Some(clients * 4));
    powers.take_while(move |clients| *clients < most).chain([most])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_grow_fourfold_up_to_the_number_asked_for() {
        for (most, expected) in [(1, &[1][..]), (10, &[1, 4, 10]), (64, &[1, 4, 16, 64])] {
            assert_eq!(Vec::from_iter(client_counts(most)), expected);
        }
    }
}
