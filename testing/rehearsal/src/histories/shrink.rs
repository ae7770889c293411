//! Shrinks a failing history to a few small steps that fail in the same way.

use std::time::{Duration, Instant};

use super::model::request::{Change, Request, Write, Writes};
use super::step::{Step, Via};

/// Removes ever smaller runs of steps, and then simplifies the remaining ones, for as long as `fails` holds and time is
/// left. `fails` returns how many steps it played until the failure.
pub(crate) async fn shrink<E>(
    mut steps: Vec<Step>,
    time: Duration,
    mut fails: impl AsyncFnMut(&[Step]) -> Result<Option<usize>, E>,
) -> Result<Vec<Step>, E> {
    let deadline = Instant::now() + time;
    let mut attempt = async |steps: &mut Vec<Step>, mut candidate: Vec<Step>| {
        let played = fails(&candidate).await?;
        if let Some(played) = played {
            candidate.truncate(played);
            *steps = candidate;
        }
        Ok(played.is_some())
    };
    let mut run = steps.len();
    while run > 1 {
        run = run.min(steps.len()).div_ceil(2);
        let mut at = 0;
        while at < steps.len() && Instant::now() < deadline {
            let mut candidate = steps.clone();
            candidate.drain(at..steps.len().min(at + run));
            if !attempt(&mut steps, candidate).await? {
                at += run;
            }
        }
    }
    let (mut at, mut tried) = (0, 0);
    while let Some(step) = steps.get(at).filter(|_| Instant::now() < deadline) {
        let Some(simple) = simpler(step).into_iter().nth(tried) else {
            (at, tried) = (at + 1, 0);
            continue;
        };
        let mut candidate = steps.clone();
        candidate.splice(at..=at, [simple]);
        tried = if attempt(&mut steps, candidate).await? {
            0
        } else {
            tried + 1
        };
    }
    Ok(steps)
}

/// Variants of a step with a plainer route, half of its writes or points, or no payloads.
fn simpler(step: &Step) -> Vec<Step> {
    let Step::Send(request, via) = step else {
        return Vec::new();
    };
    let plain = (*via != Via::default()).then(|| Step::Send(request.clone(), Via::default()));
    let Request::Change(name, Change::Points(all)) = request else {
        return plain.into_iter().collect();
    };
    let smaller: Vec<Vec<Write>> = match all.writes.as_slice() {
        [
            Write::Upsert {
                points,
                mode,
                condition,
            },
        ] => {
            let upsert = |points| Write::Upsert {
                points,
                mode: *mode,
                condition: condition.clone(),
            };
            let mut bare = points.clone();
            bare.iter_mut().for_each(|(_, point)| point.payload.clear());
            let variants = halves(points).chain((bare != *points).then_some(bare));
            variants.map(|points| vec![upsert(points)]).collect()
        }
        writes => halves(writes).collect(),
    };
    let smaller = smaller.into_iter().map(|writes| {
        let change = Change::Points(Writes {
            writes,
            ..all.clone()
        });
        Step::Send(Request::Change(name.clone(), change), via.clone())
    });
    plain.into_iter().chain(smaller).collect()
}

fn halves<T: Clone>(all: &[T]) -> impl Iterator<Item = Vec<T>> {
    let halves = all.chunks(all.len().div_ceil(2).max(1));
    halves
        .filter(|half| half.len() < all.len())
        .map(<[T]>::to_vec)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::histories::generate::{Generator, Scope};
    use crate::histories::model::tests::{create, point, write};
    use crate::histories::model::{Model, Points};

    #[tokio::test]
    async fn a_long_history_shrinks_to_the_requests_that_matter() {
        let send = |request| Step::Send(request, Via::default());
        let upsert = |ids: std::ops::Range<u64>| {
            send(write(Write::upsert(
                ids.map(|id| (id, point(id))).collect(),
            )))
        };
        let mut steps: Vec<_> = Generator::new(1, "other_", Scope::Everything)
            .take(200)
            .collect();
        steps.insert(40, send(create("c")));
        steps.insert(150, upsert(0..20));
        let has_point_7 = async |steps: &[Step]| {
            let mut model = Model::default();
            let at = steps.iter().position(|step| {
                if let Step::Send(request, _) = step {
                    model.apply(request);
                }
                (model.points.get(&"c".into()))
                    .is_some_and(|points: &Points| points.contains_key(&7))
            });
            Ok::<_, !>(at.map(|at| at + 1))
        };
        let shrunk = shrink(steps, Duration::from_secs(600), has_point_7).await;
        let mut bare = point(7);
        bare.payload.clear();
        assert_eq!(
            shrunk,
            Ok(vec![
                send(create("c")),
                send(write(Write::upsert(vec![(7, bare)])))
            ])
        );
    }
}
