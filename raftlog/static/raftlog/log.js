/* The Log page, which also works without this script. */
"use strict";

// Where the filters are above the list, those that are not in use start closed.
(() => {
    const filters = document.getElementById("rl-filters");
    if (getComputedStyle(filters).order === "0") return;
    for (const each of filters.querySelectorAll("details")) each.open = !each.querySelector("li:first-child [aria-current]");
})();

// Continues a search that has run out of time, and adds what it finds.
(async () => {
    const ENOUGH_ROWS = 50, MAX_REQUESTS = 50;
    for (let requests = 0; requests < MAX_REQUESTS; requests++) {
        const results = document.getElementById("rl-results");
        const link = results.querySelector("#rl-stopped a");
        const rows = [...results.querySelectorAll("tbody tr")];
        if (!link || rows.length >= ENOUGH_ROWS) return;
        const response = await fetch(link.href).catch(() => null);
        if (!response?.ok) return;
        const page = new DOMParser().parseFromString(await response.text(), "text/html");
        const older = page.getElementById("rl-results");
        if (!older?.querySelector(".rl-pages")) return; // the login page, or a node that does not respond
        older.querySelector("tbody").prepend(...rows);
        if (rows.length) older.querySelector("#rl-nothing")?.remove();
        if (!results.querySelector("#rl-newest")) older.querySelector("#rl-newest")?.remove();
        results.replaceWith(older);
    }
})();
