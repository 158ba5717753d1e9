/* Shows that a form is on its way, and ignores further clicks. Without this script, its idempotency key still holds. */
"use strict";
(() => {
    const release = () => {
        for (const button of document.querySelectorAll("form .busy")) {
            button.classList.remove("busy");
            button.ariaDisabled = null;
        }
    };

    document.addEventListener("submit", (event) => {
        const {target: form, submitter: button} = event;
        if (form.querySelector(".busy")) {
            event.preventDefault();
        } else if (button && !event.defaultPrevented) {
            button.classList.add("busy");
            button.ariaDisabled = "true"; // the browser would not send the value of a disabled button
        }
    });
    // The visitor has come back to this page, or has stopped the request.
    window.addEventListener("pageshow", release);
    window.navigation?.addEventListener("navigateerror", release);
})();
