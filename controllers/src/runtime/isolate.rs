//! Finds the objects on which a plan over many objects panics, so that the others are still served.

use pintle_base::task::{self, Panic};

/// Runs `plan`, a pure function, on `objects` without those that make it panic. Returns its result and those objects.
/// If only a combination panics, its last object is left out.
///
/// # Panics
/// If `plan` panics without any object.
pub(crate) fn isolate<T: Clone, P>(objects: &[T], plan: impl Fn(&[T]) -> P) -> (P, Vec<(T, Panic)>) {
    if let Ok(planned) = task::catch(|| plan(objects)) {
        return (planned, Vec::new());
    }

    let mut planned = plan(&[]);
    let mut kept = Vec::new();
    let mut failed = Vec::new();
    let mut untried = vec![objects];
    while let Some(part) = untried.pop() {
        let candidates = [kept.as_slice(), part].concat();
        match (task::catch(|| plan(&candidates)), part) {
            (Ok(result), _) => {
                planned = result;
                kept = candidates;
            }
            (Err(_), []) => (),
            (Err(panic), [object]) => failed.push((object.clone(), panic)),
            (Err(_), _) => {
                let (first, second) = part.split_at(part.len() / 2);
                untried.extend([second, first]);
            }
        }
    }
    (planned, failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_objects_that_cause_a_panic_are_skipped() {
        let (planned, failed) = isolate(&[1, 2, 3, 4, 5, 6, 7], |numbers| {
            assert!(!numbers.contains(&3), "planted");
            assert!(!(numbers.contains(&1) && numbers.contains(&6)), "planted");
            numbers.to_vec()
        });
        assert_eq!(planned, [1, 2, 4, 5, 7]);
        assert_eq!(failed.iter().map(|(number, _)| *number).collect::<Vec<_>>(), [3, 6]);
    }
}
