import { h } from "./dom.js";
export const NO_CONSENT = { withLeases: false, makePermanent: false };
const CHOICES = [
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
export function consentBoxes(needs, given, onChange) {
    return CHOICES.filter(([name]) => needs[name]).map(([name, label, reason]) => {
        const onchange = () => {
            given = { ...given, [name]: box.checked };
            onChange(given);
        };
        const box = h("input", { type: "checkbox", checked: given[name], onchange });
        return h("label", { class: "notice warn consent" }, box, h("span", {}, h("b", {}, label), ". ", reason));
    });
}
