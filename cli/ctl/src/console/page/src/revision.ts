// The control that shows the keys as they were at a past revision.
import { ask } from "./api.js";
import { errorNotice, show } from "./dialog.js";
import { button, fill, h } from "./dom.js";
import { live } from "./live.js";
import { redraw, state } from "./state.js";

export function revisionPicker(): HTMLElement {
  const notice = errorNotice();
  const controls = h("div");
  const opener = button("View a past revision…", open, { class: "plain" });
  let picked = 0;
  fill(controls, opener);
  addEventListener("hashchange", closeIfReset);
  return h("div", { class: "moment" }, controls, notice);

  async function open() {
    notice.hidden = true;
    try {
      const key = state.start || "\0";
      const { oldest } = await ask("history", { key, before: 1, deep: false });
      const { revision } = await ask("key", { key, revision: 0 });
      drawSlider(oldest, revision);
    } catch (error) {
      show(notice, error);
    }
  }

  function drawSlider(oldest: number, latest: number) {
    const bounds = { min: oldest, max: latest, value: latest };
    const oninput = () => {
      number.value = range.value;
    };
    const range = h("input", { type: "range", ...bounds, "aria-label": "Revision", oninput, onchange: pick });
    const number = h("input", { type: "number", ...bounds, "aria-label": "Revision number", onchange: pick });
    fill(controls, h("div", { class: "bar" }, range, number));
    range.focus();

    function pick() {
      const max = Math.max(latest, live.revision);
      range.max = number.max = String(max);
      const revision = number.valueAsNumber;
      if (!Number.isInteger(revision) || revision < oldest || revision > max) {
        return show(notice, `Enter a revision from ${oldest} to ${max}.`);
      }
      range.value = String(revision);
      goTo(revision === max ? 0 : revision);
    }
  }

  /** Closes the slider after "Back to latest". */
  function closeIfReset() {
    if (state.revision === picked) return;
    picked = state.revision;
    notice.hidden = true;
    fill(controls, opener);
  }

  function goTo(revision: number) {
    notice.hidden = true;
    state.revision = picked = revision;
    redraw();
  }
}
