//! A channel's variables and Gosub stack, from its `VarSet` events (`apps/app_stack.c`).
//!
//! A Gosub reports `LOCAL(ARG1)` to `LOCAL(ARGn)`, and then `LOCAL(ARGC)`. However a frame ends, its variables are reported as empty in reverse order.
//! So `ARGC` marks both the push and the pop.

use pbx_call_state::snapshot::{Assignment, ChannelSnapshot, Frame, text_size};
use pbx_syntax::arguments::fits;

const ARGC: &str = "ARGC";
/// Asterisk has no limit; a dialplan that gets here has a Gosub without Return in a loop.
const MAX_FRAMES: usize = 32;

#[derive(Clone, Debug, Default)]
pub struct Variables {
    plain: Vec<Assignment>,
    /// A frame without `return_to` is one that an application has pushed, as for a pre-dial handler.
    frames: Vec<Frame>,
    /// Arguments that belong to a new frame if `ARGC` follows.
    arguments: Vec<Assignment>,
    /// Arguments of the popped frame whose removal is still to be reported.
    released: Vec<Box<str>>,
    /// Frames beyond [`MAX_FRAMES`].
    uncounted_frames: usize,
    size: usize,
    /// The first variable that was left out.
    pub omitted: Option<Box<str>>,
}

impl Variables {
    pub fn of(snapshot: &ChannelSnapshot) -> Self {
        Self {
            plain: snapshot.variables.clone(),
            frames: snapshot.frames.clone(),
            size: snapshot.size(),
            omitted: snapshot.omitted.clone(),
            ..Self::default()
        }
    }

    /// An upper bound of what the variables add to a snapshot.
    pub fn size(&self) -> usize {
        self.size
    }

    /// A `VarSet`. `value` is `None` if it must not be kept. `return_to` is where a Gosub would return to, if the present step is one.
    pub fn on_set(
        &mut self,
        name: &str,
        value: Option<&str>,
        return_to: impl FnOnce() -> Option<Box<str>>,
    ) {
        let is_plain = |name: &str| !name.contains(['(', ')', '=', ',', '"', '\\', '[']);
        if argument_of("SHARED", name).is_some_and(is_plain) {
            return self.put(name, value);
        }
        let local = argument_of("LOCAL", name);
        let name = local.unwrap_or(name);
        let kept = value.filter(|value| fits(name, value) && is_plain(name));
        if kept.is_none() {
            self.omit(name);
        }
        let value = kept.unwrap_or_default();
        if local.is_some() && is_argument(name) {
            return self.arguments.push((name.into(), value.into()));
        }
        if local == Some(ARGC) {
            return self.push_frame(value, return_to());
        }
        self.flush_arguments();
        if let Some(at) = self.released.iter().position(|it| **it == *name) {
            self.released.swap_remove(at);
        } else if name == ARGC && value.is_empty() {
            self.pop_frame();
        } else if local.is_some() {
            self.set_local(name, value);
        } else {
            self.set(name, value);
        }
    }

    /// Sets a variable outside any frame, or a property of the channel by its dialplan function. `value` is `None` if it must not be kept.
    pub fn put(&mut self, name: &str, value: Option<&str>) {
        match value.filter(|value| fits(name, value)) {
            Some(value) => assign(&mut self.plain, &mut self.size, name, Some(value)),
            None => self.omit(name),
        }
    }

    /// Adds those of another channel that are not set here, without its frames.
    pub fn add_missing(&mut self, other: Self) {
        for (name, value) in &other.plain {
            if self.get(bare(name)).is_none() {
                self.put(name, Some(value));
            }
        }
        self.omitted = self.omitted.take().or(other.omitted);
    }

    /// `ClearHash` raises no `VarSet`. The names are those of `func_strings.c`.
    pub fn clear_hash(&mut self, hash: &str) {
        let prefix = format!("~HASH~{hash}~");
        let names = self.plain.iter().map(|(name, _)| name.clone());
        for name in names
            .filter(|it| bare(it).starts_with(&prefix))
            .collect::<Vec<_>>()
        {
            assign(&mut self.plain, &mut self.size, &name, None);
        }
    }

    /// Whether the steps that run now are a subroutine of an application, which goes on afterwards.
    pub fn is_in_handler(&self) -> bool {
        self.frames.iter().any(|frame| frame.return_to.is_empty())
    }

    pub fn is_in_subroutine(&self) -> bool {
        !self.frames.is_empty()
    }

    /// A variable's value outside any frame.
    pub fn get(&self, name: &str) -> Option<&str> {
        let found = self.plain.iter().find(|(found, _)| bare(found) == name);
        found.map(|(_, value)| &**value)
    }

    /// A variable's value as the present step reads it.
    pub fn visible(&self, name: &str) -> Option<&str> {
        let mut locals = self.frames.iter().rev().flat_map(|frame| &frame.locals);
        let local = locals.find(|(found, _)| bare(found) == name);
        local.map(|(_, value)| &**value).or_else(|| self.get(name))
    }

    /// The variables that the present step can read, with those of `SHARED()` and without the writes to other functions.
    pub fn all_visible(&self) -> impl Iterator<Item = &Assignment> {
        let locals = self.frames.iter().flat_map(|frame| &frame.locals);
        self.plain.iter().chain(locals).filter(|(name, value)| {
            (!name.ends_with(')') || argument_of("SHARED", name).is_some())
                && self.visible(bare(name)) == Some(value)
        })
    }

    pub fn plain(&self) -> &[Assignment] {
        &self.plain
    }

    /// The frames of the dialplan's own Gosubs.
    pub fn frames(&self) -> Vec<Frame> {
        let frames = self
            .frames
            .iter()
            .take_while(|frame| !frame.return_to.is_empty());
        frames.cloned().collect()
    }

    fn omit(&mut self, name: &str) {
        self.omitted
            .get_or_insert_with(|| name.chars().take(80).collect());
    }

    fn push_frame(&mut self, count: &str, return_to: Option<Box<str>>) {
        if self.frames.len() == MAX_FRAMES {
            self.arguments.clear();
            self.uncounted_frames += 1;
            return self.omit(ARGC);
        }
        self.frames.push(Frame {
            return_to: return_to.unwrap_or_default(),
            locals: Vec::new(),
        });
        self.flush_arguments();
        self.set_local(ARGC, count);
    }

    fn pop_frame(&mut self) {
        if let Some(rest) = self.uncounted_frames.checked_sub(1) {
            self.uncounted_frames = rest;
            return;
        }
        for (name, value) in self.frames.pop().into_iter().flat_map(|frame| frame.locals) {
            self.size = self
                .size
                .saturating_sub(text_size(&name) + text_size(&value));
            // Asterisk does not report the removal of an empty variable.
            if is_argument(&name) && !value.is_empty() {
                self.released.push(name);
            }
        }
    }

    fn flush_arguments(&mut self) {
        for (name, value) in std::mem::take(&mut self.arguments) {
            self.set_local(&name, &value);
        }
    }

    fn set_local(&mut self, name: &str, value: &str) {
        if let Some(frame) = self.frames.last_mut() {
            assign(&mut frame.locals, &mut self.size, name, Some(value));
        }
    }

    /// Asterisk replaces the newest variable of that name.
    fn set(&mut self, name: &str, value: &str) {
        let mut frames = self.frames.iter_mut().rev();
        match frames.find(|frame| frame.locals.iter().any(|(it, _)| bare(it) == bare(name))) {
            Some(frame) => assign(&mut frame.locals, &mut self.size, name, Some(value)),
            None => assign(
                &mut self.plain,
                &mut self.size,
                name,
                Some(value).filter(|it| !it.is_empty()),
            ),
        }
    }
}

/// A name without the underscores of inheritance.
pub fn bare(name: &str) -> &str {
    let name = name.strip_prefix('_').unwrap_or(name);
    name.strip_prefix('_').unwrap_or(name)
}

/// The `x` of `FUNCTION(x)`.
pub fn argument_of<'a>(function: &str, name: &'a str) -> Option<&'a str> {
    name.strip_prefix(function)?
        .strip_prefix('(')?
        .strip_suffix(')')
}

/// Whether a name is one of `ARG1` to `ARGn`.
pub fn is_argument(name: &str) -> bool {
    name.strip_prefix("ARG")
        .is_some_and(|number| number.parse::<u8>().is_ok())
}

fn assign(list: &mut Vec<Assignment>, size: &mut usize, name: &str, value: Option<&str>) {
    if let Some(at) = list.iter().position(|(it, _)| bare(it) == bare(name)) {
        let (name, value) = list.remove(at);
        *size = size.saturating_sub(text_size(&name) + text_size(&value));
    }
    if let Some(value) = value {
        *size += text_size(name) + text_size(value);
        list.push((name.into(), value.into()));
    }
}
