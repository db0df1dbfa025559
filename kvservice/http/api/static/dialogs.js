// Notices, commands to copy, and dialogs with their fields.

import { fromHex, isText, toHex } from "./bytes.js";
import { button, byId, h } from "./dom.js";

const NOTICE_MS = 5000;
const OUTCOMES = { no: "Not applied. ", unknown: "It may or may not have been applied. " };
export const VERBATIM = { autocomplete: "off", autocapitalize: "none", spellcheck: "false" };

export const outcomeOf = (error) => (OUTCOMES[error.applied] ?? "") + error.message;

export function notice(text, kind) {
  const line = h("p", { class: kind }, text);
  byId("notice").replaceChildren(line);
  setTimeout(() => line.remove(), kind ? 2 * NOTICE_MS : NOTICE_MS);
}

export function copyable(command) {
  async function copy({ target }) {
    try {
      await navigator.clipboard.writeText(command);
      notice("Copied");
    } catch {
      // Browsers offer the clipboard only over TLS and on localhost.
      getSelection().selectAllChildren(target.previousSibling);
      notice("Selected: copy it from the menu");
    }
  }
  return h(
    "div.run",
    null,
    h("code", null, command),
    button("Copy", copy, { class: "quiet", "aria-label": `Copy ${command}` }),
  );
}

// Shows a form until `submit` succeeds or the user leaves it, and resolves to whether it succeeded.
// After an error the form stays open with what was typed. A dangerous form starts with the focus on the safe button.
// `override` is { action, submit }: a second button, which is offered only after an error that `isConflict`.
export function ask({ title, text, fields = [], action, isDangerous = false, leave, submit, override }) {
  const problem = h("p.problem", { role: "alert" });
  const confirm = h(isDangerous ? "button.danger" : "button", null, action);
  const cancel = button(leave ?? (isDangerous ? "Keep it" : "Cancel"), () => dialog.close(), {
    class: "quiet",
    autofocus: isDangerous,
  });
  // It is not where the first button was, so that a double click cannot press both.
  const anyway =
    override &&
    button(override.action, ({ target }) => target.form.reportValidity() && send(override.submit, target), {
      class: "danger far",
      hidden: true,
    });
  const dialog = h(
    "dialog",
    { "aria-labelledby": "dialog-title" },
    h(
      "form",
      { onsubmit },
      h("h2", { id: "dialog-title" }, title),
      text && h("p", null, text),
      fields.map((field) => field.element),
      problem,
      h("p.row", null, confirm, cancel, anyway),
    ),
  );
  let submitting = null;

  async function attempt(write) {
    try {
      await write(...fields.map((field) => field.read()));
      dialog.close("done");
      return true;
    } catch (error) {
      if (dialog.open) problem.textContent = outcomeOf(error);
      else notice(outcomeOf(error), "failed");
      if (anyway && error.isConflict) {
        anyway.hidden = false;
        confirm.hidden = true; // it would fail again
        cancel.focus();
      }
      return false;
    }
  }

  function onsubmit(event) {
    event.preventDefault();
    send(submit, confirm);
  }

  async function send(write, pressed) {
    if (submitting) return;
    problem.textContent = "";
    pressed.ariaDisabled = "true";
    submitting = attempt(write);
    await submitting;
    submitting = null;
    pressed.ariaDisabled = null;
  }

  byId("notice").replaceChildren(); // an earlier "Saved" must not be read as this dialog's
  document.body.append(dialog);
  dialog.showModal();
  return new Promise((resolve) => {
    dialog.onclose = () => {
      dialog.remove();
      // Closing does not take back a write that is under way.
      resolve(submitting ?? dialog.returnValue === "done");
    };
  });
}

// A field is { element, read }.

export function lineField(label, attributes) {
  const input = h("input", { ...VERBATIM, ...attributes });
  return { element: h("label.field", null, label, input), read: () => input.value };
}

// Edits any bytes. A textarea turns every CR into LF. So CRLF text gets its line ends back when it is read, and
// other text with a CR is edited as hex.
export function bytesField(label, initial = "", rows = 6) {
  const area = h("textarea", { ...VERBATIM, rows, "aria-label": label });
  const checkbox = h("input", { type: "checkbox", "aria-label": `${label} as hex`, onchange: toggle });
  const hint = h("p.problem", { role: "status" });
  let isHex, lineEnd;
  const read = () => (isHex ? fromHex(area.value) : area.value.replaceAll("\n", lineEnd));

  function show(value, wantsHex) {
    lineEnd = isText(value) && value.includes("\r\n") ? "\r\n" : "\n";
    isHex = wantsHex || !isText(value) || value.replace(/\r\n?|\n/g, lineEnd) !== value;
    area.value = isHex ? toHex(value) : value;
  }

  function toggle() {
    try {
      show(read(), checkbox.checked);
      hint.textContent = isHex === checkbox.checked ? "" : "These bytes cannot be edited as text.";
    } catch (error) {
      hint.textContent = error.message;
    }
    checkbox.checked = isHex;
  }

  // In the name of a key or field, Enter submits: a line end there is hardly ever meant.
  area.onkeydown = (event) => {
    if (event.key === "Enter" && !event.isComposing && (rows === 1 || event.ctrlKey || event.metaKey)) {
      event.preventDefault();
      area.form.requestSubmit();
    }
  };
  show(initial, false);
  checkbox.checked = isHex;
  return { element: h("div.field", null, label, area, h("label.hex", null, checkbox, "hex"), hint), read };
}
