//! The states that concurrent calls can leave in one register, which is a point or the schema.
//!
//! An acknowledged call takes effect once, between its start and its acknowledgement. Any other call takes effect at
//! any time after its start, or never.

use std::collections::{BTreeMap, BTreeSet};

/// A position in the order of all starts and acknowledgements.
pub(super) type Tick = usize;

#[derive(Debug, Clone, Copy)]
pub(super) struct Span {
    pub began: Tick,
    pub acknowledged: Option<Tick>,
}

/// Calls, by their index.
type Calls = BTreeSet<usize>;

/// The states that the register can have at the end, or at any tick from `since` on. `effect` returns what the call with
/// an index can make of a state.
pub(super) fn possible<S: PartialEq>(
    start: S,
    spans: &[Span],
    since: Tick,
    effect: &dyn Fn(usize, &S) -> Vec<S>,
) -> Vec<S> {
    let mut search = Search {
        spans,
        effect,
        states: vec![start],
        effects: BTreeMap::new(),
        orders: [((0, Calls::new()), vec![Calls::new()])].into(),
    };
    let acknowledgements = (spans.iter().enumerate())
        .filter_map(|(call, span)| Some((span.acknowledged?, call)))
        .collect::<BTreeSet<_>>();
    let mut seen = BTreeSet::new();
    for (tick, call) in acknowledgements {
        search.extend(tick);
        if tick >= since {
            seen.extend(search.reached());
        }
        search.acknowledge(call);
    }
    search.extend(Tick::MAX);
    seen.extend(search.reached());
    let states = search.states.into_iter().enumerate();
    (states.filter(|(index, _)| seen.contains(index)))
        .map(|(_, state)| state)
        .collect()
}

struct Search<'s, S> {
    spans: &'s [Span],
    effect: &'s dyn Fn(usize, &S) -> Vec<S>,
    states: Vec<S>,
    /// The results of `effect`, by call and state.
    effects: BTreeMap<(usize, usize), Vec<usize>>,
    /// The ways to reach each state: the calls that it took ahead of their acknowledgement, and the sets of calls without
    /// one. Only minimal sets are kept, because an order that has used fewer can still do all that another can.
    orders: BTreeMap<(usize, Calls), Vec<Calls>>,
}

impl<S: PartialEq> Search<'_, S> {
    fn reached(&self) -> impl Iterator<Item = usize> {
        self.orders.keys().map(|(state, _)| *state)
    }

    /// Lets the calls that are open at a tick take effect, in every order.
    fn extend(&mut self, tick: Tick) {
        let is_open =
            |span: &Span| span.began < tick && span.acknowledged.is_none_or(|at| at >= tick);
        let open = (self.spans.iter().enumerate()).filter(|(_, span)| is_open(span));
        let open: Vec<_> = open.map(|(call, span)| (call, span.acknowledged)).collect();
        let mut queue = std::collections::VecDeque::new();
        for (key, sets) in &self.orders {
            queue.extend(sets.iter().map(|used| (key.clone(), used.clone())));
        }
        while let Some(((state, early), used)) = queue.pop_front() {
            for &(call, acknowledged) in &open {
                if early.contains(&call) || used.contains(&call) {
                    continue;
                }
                let (mut early, mut used) = (early.clone(), used.clone());
                match acknowledged {
                    Some(_) => early.insert(call),
                    None => used.insert(call),
                };
                for next in self.after(call, state) {
                    let sets = self.orders.entry((next, early.clone())).or_default();
                    if !sets.iter().any(|known| known.is_subset(&used)) {
                        sets.retain(|known| !used.is_subset(known));
                        sets.push(used.clone());
                        queue.push_back(((next, early.clone()), used.clone()));
                    }
                }
            }
        }
    }

    /// Keeps the orders in which the call has taken effect.
    fn acknowledge(&mut self, call: usize) {
        let orders = std::mem::take(&mut self.orders).into_iter();
        let taken = |((state, mut early), sets): ((usize, Calls), _)| {
            early.remove(&call).then_some(((state, early), sets))
        };
        self.orders = orders.filter_map(taken).collect();
    }

    fn after(&mut self, call: usize, state: usize) -> Vec<usize> {
        let (states, effect) = (&mut self.states, self.effect);
        let compute = || {
            let results = states.get(state).map(|state| effect(call, state));
            let index = |next: S| {
                states
                    .iter()
                    .position(|known| *known == next)
                    .unwrap_or_else(|| {
                        states.push(next);
                        states.len() - 1
                    })
            };
            results.into_iter().flatten().map(index).collect()
        };
        let results = self.effects.entry((call, state)).or_insert_with(compute);
        results.clone()
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::seq::SliceRandom;
    use rand::{RngExt, SeedableRng};

    use super::*;

    /// Even calls overwrite the register, and odd ones depend on it.
    fn effect(call: usize, state: usize) -> usize {
        match call % 2 {
            0 => call + 1,
            _ => (state * 3 + call) % 11,
        }
    }

    /// Tries every order of every subset of the calls.
    fn by_trial(spans: &[Span], order: &mut Vec<usize>, state: usize, found: &mut BTreeSet<usize>) {
        let left = (0..spans.len()).filter(|call| !order.contains(call));
        let left: Vec<_> = left.collect();
        let due = left
            .iter()
            .filter_map(|call| spans[*call].acknowledged)
            .min();
        if due.is_none() {
            found.insert(state);
        }
        for call in left {
            if due.is_none_or(|due| spans[call].began < due) {
                order.push(call);
                by_trial(spans, order, effect(call, state), found);
                order.pop();
            }
        }
    }

    #[test]
    fn the_search_finds_what_trying_every_order_finds() {
        let mut random = StdRng::seed_from_u64(1);
        for _ in 0..500 {
            let mut ticks: Vec<Tick> = (0..12).collect();
            ticks.shuffle(&mut random);
            let span = |pair: &[Tick]| Span {
                began: pair[0].min(pair[1]),
                acknowledged: random.random_bool(0.6).then(|| pair[0].max(pair[1])),
            };
            let spans: Vec<_> = ticks.chunks(2).map(span).collect();
            let mut expected = BTreeSet::new();
            by_trial(&spans, &mut Vec::new(), 0, &mut expected);
            let found = possible(0, &spans, Tick::MAX, &|call, state| {
                vec![effect(call, *state)]
            });
            assert_eq!(BTreeSet::from_iter(found), expected, "{spans:?}");
        }
    }

    #[test]
    fn many_calls_without_an_answer_do_not_multiply() {
        let span = |began| Span {
            began,
            acknowledged: None,
        };
        let spans: Vec<_> = (0..60).map(span).collect();
        assert_eq!(
            possible(0, &spans, Tick::MAX, &|call, _| vec![call + 1]).len(),
            61
        );
    }
}
