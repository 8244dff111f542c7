//! Delta debugging: reduces a failing case to a minimal set of commands.

use super::generate::Case;

/// Removes progressively smaller chunks of commands, as long as `fails` reports that the rest still
/// fails.
pub(crate) fn shrink(case: Case, mut fails: impl FnMut(&Case) -> bool) -> Case {
    let mut best = case;
    let mut chunk_len = best.commands.len().div_ceil(2);
    while chunk_len > 0 {
        let mut removed = false;
        let mut start = 0;
        while start < best.commands.len() {
            let end = (start + chunk_len).min(best.commands.len());
            let mut candidate = best.clone();
            candidate.commands.drain(start..end);
            if !candidate.commands.is_empty() && fails(&candidate) {
                best = candidate;
                removed = true;
            } else {
                start = end;
            }
        }
        // At chunk size 1, repeat until no command can be removed.
        if chunk_len == 1 && !removed {
            break;
        }
        chunk_len = if chunk_len == 1 { 1 } else { chunk_len.div_ceil(2) };
    }
    best
}

#[cfg(test)]
mod tests {
    use super::super::generate::Command;
    use super::super::templates::Rule;
    use super::*;

    #[test]
    fn shrink_keeps_only_the_required_commands() {
        let command = |number: usize| Command {
            args: vec![number.to_string().into_bytes()],
            rule: Rule::Exact,
        };
        let case = Case { resp3: false, commands: (0..97).map(command).collect() };
        let needed = [command(13), command(14), command(80)];
        let shrunk =
            shrink(case, |case| needed.iter().all(|command| case.commands.contains(command)));
        assert_eq!(shrunk.commands, needed);
    }
}
