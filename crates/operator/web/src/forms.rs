//! Forms. The form of an action leads to a page that states its effect, and only that page executes it.

use maud::{Markup, html};
use raftmq_api::Request;
use raftmq_api::text::one_line;

use crate::visit::Visit;

pub(crate) const TIME_HINT: &str = "2026-03-01 14:30, or an age such as 15m";

pub(crate) fn action_url(action: &Request) -> String {
    format!("/ui/actions/{}", action.spec().name)
}

pub(crate) fn hidden_fields(fields: impl IntoIterator<Item = (String, String)>) -> Markup {
    html! { @for (name, value) in fields { input type="hidden" name=(name) value=(value); } }
}

impl Visit {
    /// Renders a button for an action whose parameters are all known, unless the user may not take it. `object` tells screen
    /// readers which of several equal buttons this is.
    pub(crate) fn button(&self, label: &str, object: &str, action: impl Into<Request>) -> Markup {
        let action = action.into();
        html! {
            @if self.may(action.clone()) {
                form.inline method="post" action=(action_url(&action)) {
                    (hidden_fields(action.fields()))
                    input type="hidden" name="back" value=(self.url);
                    button class=[(action.spec().method == "DELETE").then_some("danger")] {
                        (label) @if !object.is_empty() { span.unseen { " " (one_line(object)) } }
                    }
                }
            }
        }
    }

    /// Renders a form that opens on demand. It keeps the parameters of `action` that `fixed` names, and `inputs` ask for the rest.
    pub(crate) fn form(
        &self,
        title: &str,
        action: impl Into<Request>,
        fixed: &[&str],
        inputs: Markup,
    ) -> Markup {
        let action = action.into();
        // Rights to single names cannot be checked before the user has typed one.
        let is_unnamed = matches!(action, Request::CreateTopic(_) | Request::CreateGroup(_));
        html! {
            @if is_unnamed || self.may(action.clone()) {
                details.action {
                    summary { (title) }
                    form.fields method="post" action=(action_url(&action)) {
                        (hidden_fields(action.fields().into_iter().filter(|(name, _)| fixed.contains(&name.as_str()))))
                        input type="hidden" name="back" value=(self.url);
                        (inputs)
                        div.submit { button.primary { "Continue" } }
                    }
                }
            }
        }
    }

    /// Renders a form that loads this page with other parameters.
    pub(crate) fn filter(&self, label: &str, inputs: Markup) -> Markup {
        let path = self.url.split('?').next().unwrap_or_default();
        html! {
            form.fields.filter method="get" action=(path) role="search" {
                @if let Some(sort) = &self.sort { input type="hidden" name="sort" value=(sort); }
                (inputs) div.submit { button { (label) } }
            }
        }
    }
}

/// A text field with its label.
#[derive(Default)]
pub(crate) struct Input<'a> {
    label: &'a str,
    name: &'a str,
    kind: Option<&'a str>,
    value: Option<String>,
    hint: Option<&'a str>,
    is_required: bool,
    has_lines: bool,
}

pub(crate) fn input<'a>(label: &'a str, name: &'a str) -> Input<'a> {
    Input { label, name, ..Input::default() }
}

impl<'a> Input<'a> {
    pub(crate) fn value(self, value: &Option<impl ToString>) -> Self {
        Self { value: value.as_ref().map(ToString::to_string), ..self }
    }

    pub(crate) fn hint(self, hint: &'a str) -> Self {
        Self { hint: Some(hint), ..self }
    }

    pub(crate) fn required(self) -> Self {
        Self { is_required: true, ..self }
    }

    pub(crate) fn number(self) -> Self {
        Self { kind: Some("number"), ..self }
    }

    pub(crate) fn password(self) -> Self {
        Self { kind: Some("password"), ..self }
    }

    pub(crate) fn lines(self) -> Self {
        Self { has_lines: true, ..self }
    }
}

impl maud::Render for Input<'_> {
    fn render(&self) -> Markup {
        let completion = if self.kind == Some("password") { "new-password" } else { "off" };
        html! {
            label class=[self.has_lines.then_some("wide")] {
                span { (self.label) }
                @if self.has_lines {
                    textarea name=(self.name) rows="3" required[self.is_required] spellcheck="false" {}
                } @else {
                    input name=(self.name) type=(self.kind.unwrap_or("text")) value=[&self.value] min=[(self.kind == Some("number")).then_some(0)]
                        required[self.is_required] autocomplete=(completion) autocapitalize="off" spellcheck="false";
                }
                @if let Some(hint) = self.hint { small { (hint) } }
            }
        }
    }
}

/// Renders a choice among pairs of a value and its text.
pub(crate) fn select<V: AsRef<str>>(
    label: &str,
    name: &str,
    options: impl IntoIterator<Item = (V, V)>,
    selected: Option<&str>,
) -> Markup {
    html! {
        label {
            span { (label) }
            select name=(name) {
                @for (value, text) in options {
                    @let is_name = value.as_ref() == text.as_ref();
                    option value=(value.as_ref()) selected[selected == Some(value.as_ref())]
                        translate=[is_name.then_some("no")] { (one_line(text.as_ref())) }
                }
            }
        }
    }
}

/// Renders a choice among names. The first option, `any`, has no value.
pub(crate) fn select_name<'a>(
    label: &str,
    name: &str,
    any: &'a str,
    names: impl IntoIterator<Item = &'a String>,
    selected: Option<&str>,
) -> Markup {
    select(
        label,
        name,
        [("", any)].into_iter().chain(names.into_iter().map(|name| (name.as_str(), name.as_str()))),
        selected,
    )
}

/// Renders a choice that leaves a switch as it is by default.
pub(crate) fn switch(label: &str, name: &str, is_on: bool) -> Markup {
    let unchanged = if is_on { "unchanged (yes)" } else { "unchanged (no)" };
    select(label, name, [("", unchanged), ("true", "yes"), ("false", "no")], None)
}

pub(crate) fn checkbox(label: &str, name: &str, is_checked: bool) -> Markup {
    html! { label.check { input type="checkbox" name=(name) value="true" checked[is_checked]; span { (label) } } }
}
