// The checkboxes that allow a restore or an import to write keys with leases, as the flags of `undo` do.
import type { Consent } from "./api.js";
import { type Child, h } from "./dom.js";

export const NO_CONSENT: Consent = { withLeases: false, makePermanent: false };

const CHOICES: [keyof Consent, label: string, reason: string][] = [
  [
    "withLeases",
    "Write keys with a lease",
    "Such a key is often a lock or an election. Writing it can block a lock that was released.",
  ],
  [
    "makePermanent",
    "Make keys permanent if their lease is gone",
    "The lease has expired or was revoked. Without it, the key never expires.",
  ],
];

/** Returns a checkbox for each consent in `needs`. */
export function consentBoxes(needs: Consent, given: Consent, onChange: (given: Consent) => void): Child {
  return CHOICES.filter(([name]) => needs[name]).map(([name, label, reason]) => {
    const onchange = () => {
      given = { ...given, [name]: box.checked };
      onChange(given);
    };
    const box = h("input", { type: "checkbox", checked: given[name], onchange });
    return h("label", { class: "notice warn consent" }, box, h("span", {}, h("b", {}, label), ". ", reason));
  });
}
