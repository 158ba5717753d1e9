/* Sends a form once, even after a double click. The browser would show only the response to the second request, which
   finds the work done already. */
"use strict";
(() => {
    const PAUSE = 5000; // ms after which a form can be sent again, because the visitor may have stopped the request
    const sentAt = new Map();
    document.addEventListener("submit", (event) => {
        const form = event.target;
        if (form.method !== "post" || event.defaultPrevented) return;
        if (performance.now() - (sentAt.get(form) ?? -Infinity) < PAUSE) {
            event.preventDefault();
        } else {
            sentAt.set(form, performance.now());
        }
    });
    window.addEventListener("pageshow", () => sentAt.clear());
})();
