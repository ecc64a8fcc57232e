//! Actions of failpoints, written as for etcd: `panic`, `sleep("1s")`, `3*sleep(10)->off`, `return("no space")`.

use std::time::Duration;

/// Some steps, of which the first one that is not used up counts.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Action {
    steps: Vec<Step>,
}

#[derive(Debug, Clone, PartialEq)]
struct Step {
    /// How often it may still be taken; `None` for ever.
    left: Option<u32>,
    effect: Effect,
}

/// What happens at a failpoint.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Effect {
    Nothing,
    /// The process ends.
    Panic,
    Sleep(Duration),
    /// The step fails with this error.
    Return(String),
}

impl Action {
    /// `None` for a text that is no action. Probabilities (`50%panic`), which no test of etcd uses, are not known.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let steps = text.split("->").map(Step::parse).collect::<Option<Vec<_>>>()?;
        Some(Action { steps })
    }

    pub(crate) fn take(&mut self) -> Effect {
        for step in &mut self.steps {
            match &mut step.left {
                Some(0) => {}
                Some(left) => {
                    *left -= 1;
                    return step.effect.clone();
                }
                None => return step.effect.clone(),
            }
        }
        Effect::Nothing
    }
}

impl Step {
    fn parse(text: &str) -> Option<Self> {
        let (left, text) = match text.split_once('*') {
            Some((count, rest)) => (Some(count.parse().ok()?), rest),
            None => (None, text),
        };
        let (name, value) = match text.split_once('(') {
            Some((name, value)) => (name, value.strip_suffix(')')?),
            None => (text, ""),
        };
        let quoted = value.strip_prefix('"').and_then(|value| value.strip_suffix('"'));
        let effect = match name {
            "off" => Effect::Nothing,
            "panic" => Effect::Panic,
            "return" => Effect::Return(quoted.unwrap_or(value).to_owned()),
            "sleep" => Effect::Sleep(match quoted {
                Some(text) => retcd_go_format::duration::parse(text).ok()?,
                None => Duration::from_millis(value.parse().ok()?),
            }),
            _ => return None,
        };
        Some(Step { left, effect })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn actions_are_written_as_for_etcd() {
        let take = |text: &str| Action::parse(text).map(|mut action| action.take());
        assert_eq!(take("panic"), Some(Effect::Panic));
        assert_eq!(take("off"), Some(Effect::Nothing));
        assert_eq!(take(r#"sleep("1.5s")"#), Some(Effect::Sleep(Duration::from_millis(1500))));
        assert_eq!(take("sleep(20)"), Some(Effect::Sleep(Duration::from_millis(20))));
        assert_eq!(take(r#"return("no space")"#), Some(Effect::Return("no space".to_owned())));
        for wrong in ["", "explode", "sleep", "sleep(x)", "sleep(1", "x*panic"] {
            assert_eq!(take(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn steps_are_used_up() {
        let mut action = Action::parse("2*sleep(1)->1*return(x)").unwrap();
        let sleep = Effect::Sleep(Duration::from_millis(1));
        let taken: Vec<_> = (0..4).map(|_| action.take()).collect();
        assert_eq!(taken, [sleep.clone(), sleep, Effect::Return("x".to_owned()), Effect::Nothing]);
    }
}
