/* Live updates: swaps in the HTML that the server sends and draws the charts. It has no dependencies. */
"use strict";
(() => {
    const status = document.getElementById("rl-live");
    const fragment = document.getElementById("rl-fragment");
    if (!status || !fragment) return;
    const KEPT = 300, RETRY = 2000, SILENCE = 3000, RENEWAL = 3000;
    let samples = [];

    const setStatus = (text, on) => {
        if (status.dataset.text !== text) {
            status.dataset.text = text;
            // Every second part was in backticks.
            status.replaceChildren(...text.split("`").map((part, number) => {
                return number % 2 ? Object.assign(document.createElement("code"), {textContent: part}) : part;
            }));
        }
        status.classList.toggle("rl-on", on);
        status.classList.toggle("rl-off", !on);
    };

    // Elements are updated in place, because one that is replaced between mouse down and mouse up loses the click
    // and the focus. Rows are identified by their node, and buttons by their value.
    const keyOf = (node) => node.id || (node.dataset && node.dataset.node) || (node.nodeName === "BUTTON" && node.value) || "";
    const isSame = (old, wanted) => old.nodeName === wanted.nodeName && keyOf(old) === keyOf(wanted);
    const IN_USE = "button:hover, button:active, button:focus";
    const isInUse = (node) => node.nodeType === Node.ELEMENT_NODE && (node.matches(IN_USE) || node.querySelector(IN_USE));

    const update = (old, wanted) => {
        if (old.nodeType !== Node.ELEMENT_NODE) {
            if (old.data !== wanted.data) old.data = wanted.data;
            return;
        }
        if (old.nodeName === "DETAILS") wanted.open = old.open; // the visitor's choice
        for (const {name} of [...old.attributes]) if (!wanted.hasAttribute(name)) old.removeAttribute(name);
        for (const {name, value} of wanted.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
        updateChildren(old, wanted);
    };

    const updateChildren = (old, wanted) => {
        let next = old.firstChild;
        const removeUntil = (end) => {
            while (next !== end) {
                const node = next;
                next = node.nextSibling;
                if (!isInUse(node)) node.remove(); // otherwise a later update removes it
            }
        };
        for (const child of [...wanted.childNodes]) {
            let found = next;
            while (found && keyOf(child) && !isSame(found, child)) found = found.nextSibling;
            if (found && isSame(found, child)) {
                removeUntil(found);
                next = found.nextSibling;
                update(found, child);
            } else {
                old.insertBefore(child, next);
            }
        }
        removeUntil(null);
    };

    // Pause updates while the pointer is on a button, so that another button can't move under it.
    const STILL = 3000; // ms after which a motionless pointer no longer pauses updates
    let movedAt = -STILL;
    document.addEventListener("pointermove", () => { movedAt = performance.now(); });
    const isAimedAt = () => fragment.querySelector("button:hover, button:active") && performance.now() - movedAt < STILL;

    // What a page shows is only known while updates arrive. The next update undoes all that showUnknown() changes.
    const OUTDATED = 8000; // ms without an update. A poll takes several seconds if it has to wait for a node
    let shownAt = Date.now(); // unlike performance.now(), this advances while the computer sleeps

    const formatAge = (seconds) => {
        const [unit, length] = seconds < 120 ? ["second", 1] : seconds < 7200 ? ["minute", 60] : ["hour", 3600];
        return new Intl.RelativeTimeFormat("en").format(-Math.floor(seconds / length), unit);
    };

    const showUnknown = () => {
        const text = status.dataset.lastSeen.replace("{age}", formatAge((Date.now() - shownAt) / 1000));
        fragment.classList.add("rl-outdated");
        Object.assign(fragment.querySelector("[data-verdict]"), {className: "rl-health rl-unknown", textContent: text});
        fragment.querySelector(".rl-picture")?.setAttribute("aria-label", text);
        for (const each of fragment.querySelectorAll("[data-current]")) each.textContent = status.dataset.unknown;
        for (const each of document.querySelectorAll(".rl-charts output")) each.textContent = "–";
        if (status.classList.contains("rl-on") && !isAimedAt()) setStatus(`${status.dataset.off} ${status.dataset.retrying}`, false);
    };

    const isOutdated = () => fragment.classList.contains("rl-outdated") || Date.now() - shownAt > OUTDATED;
    const checkAge = () => {
        if (isOutdated()) showUnknown();
    };
    setInterval(checkAge, 1000);
    document.addEventListener("visibilitychange", checkAge);

    const show = (html) => {
        if (isAimedAt() && Date.now() - shownAt < OUTDATED / 2) return; // the next update comes before the page is outdated
        const made = document.createElement("template");
        made.innerHTML = html;
        const token = document.querySelector("input[name=csrfmiddlewaretoken]");
        made.content.querySelectorAll("input[name=csrfmiddlewaretoken]").forEach((input) => {
            if (token) input.setAttribute("value", token.value);
        });
        for (const part of made.content.querySelectorAll("[data-elsewhere]")) {
            const shown = document.getElementById(part.id);
            part.remove();
            if (shown) updateChildren(shown, part);
        }
        updateChildren(fragment, made.content);
        fragment.classList.remove("rl-outdated");
        shownAt = Date.now();
    };

    // One polyline per run of consecutive values, so that gaps in the measurements stay blank.
    const lines = (values, top, className) => {
        const runs = [[]];
        values.forEach((value, number) => {
            const points = runs[runs.length - 1];
            if (value === null || value === undefined) {
                if (points.length) runs.push([]);
                return;
            }
            const x = 300 * (KEPT - values.length + number) / (KEPT - 1);
            points.push(x.toFixed(1) + "," + (76 - 72 * value / top).toFixed(1));
        });
        return runs.filter((points) => points.length).map((points) => {
            const polyline = document.createElementNS("http://www.w3.org/2000/svg", "polyline");
            if (points.length === 1) points.push(points[0]); // a dot
            polyline.setAttribute("points", points.join(" "));
            if (className) polyline.setAttribute("class", className);
            return polyline;
        });
    };

    // The top of a scale is 2, 4 or 10 times a power of ten, so that its middle is a round number too.
    const roundUp = (value) => {
        const power = 10 ** Math.floor(Math.log10(value));
        return power * [1, 2, 4, 10].find((factor) => factor * power >= value);
    };

    const drawScale = (name, svg, top) => {
        const [upper, middle] = document.getElementById("rl-scale-" + name).children;
        [upper.textContent, middle.textContent] = [top.toLocaleString("en"), (top / 2).toLocaleString("en")];
        const grid = document.createElementNS("http://www.w3.org/2000/svg", "path");
        grid.setAttribute("d", "M0 4H300 M0 40H300 M0 76H300");
        grid.setAttribute("class", "rl-grid");
        svg.append(grid);
    };

    const draw = (name, series, text) => {
        const svg = document.getElementById("rl-chart-" + name);
        if (!svg) return;
        const top = roundUp(Math.max(2, ...series.flat().filter((value) => value !== null && value !== undefined)));
        svg.replaceChildren();
        drawScale(name, svg, top);
        samples.forEach((sample, number) => {
            // Mark an election: the term differs from the previous sample's.
            if (number && sample.term !== samples[number - 1].term) {
                const mark = document.createElementNS("http://www.w3.org/2000/svg", "line");
                const x = 300 * (KEPT - samples.length + number) / (KEPT - 1);
                for (const [key, value] of [["x1", x], ["x2", x], ["y1", 0], ["y2", 80]]) mark.setAttribute(key, value);
                svg.append(mark);
            }
        });
        series.forEach((values, number) => svg.append(...lines(values, top, number ? "rl-second" : "")));
        document.getElementById("rl-now-" + name).textContent = text;
    };

    const drawAll = () => {
        if (!samples.length) return;
        const last = samples[samples.length - 1];
        const ms = (value) => value === null || value === undefined ? null : value * 1000;
        const short = (value) => value === null ? "–" : value < 10 ? value.toFixed(1) : Math.round(value).toLocaleString("en");
        draw("writes", [samples.map((s) => s.per_second)], short(last.per_second));
        draw("latency", [samples.map((s) => ms(s.p50)), samples.map((s) => ms(s.p99))], short(ms(last.p50)) + " / " + short(ms(last.p99)));
        draw("lag", [samples.map((s) => s.lag ?? null)], last.lag === undefined ? "–" : last.lag.toLocaleString("en"));
    };

    const lag = () => Math.max(0, ...[...fragment.querySelectorAll("[data-behind]")].map((cell) => parseInt(cell.textContent.replace(/[^0-9]/g, "") || "0", 10)));

    // A message comes from the WebSocket or from a poll, with any of `html`, `samples` and `off`.
    const receive = (message) => {
        if (message.html) show(message.html);
        // History and live samples may overlap, and arrive in either order.
        const known = new Set(samples.map((each) => each.at));
        const added = (message.samples || []).filter((each) => !known.has(each.at));
        // The node's samples lack the lag, so those that are about as new as the table get it from there.
        if (message.html) for (const each of added.slice(-3)) each.lag = lag();
        samples = samples.concat(added).sort((a, b) => a.at - b.at).slice(-KEPT);
        if (!isOutdated()) drawAll();
    };

    let pushedAt = -Infinity; // when the WebSocket last brought a report
    let whyNotPushed = "";
    const isPushed = () => performance.now() - pushedAt < SILENCE;

    // A redirect is not followed, because a request for the login page would extend the session.
    const request = (query) => {
        return fetch(location.pathname + query, {cache: "no-store", redirect: "manual", signal: AbortSignal.timeout(30000)});
    };

    const fetchMessage = async () => {
        const query = status.dataset.path ? `?since=${samples.length ? samples[samples.length - 1].at : 0}` : "";
        const answer = await request(query);
        if (answer.type === "opaqueredirect") throw new Error(status.dataset.login);
        if (!answer.ok) throw new Error(query ? `HTTP ${answer.status}` : await answer.text());
        if (query) return answer.json();
        // The standalone dashboard has no charts, and is fetched as a whole.
        const page = new DOMParser().parseFromString(await answer.text(), "text/html");
        return {html: page.getElementById("rl-fragment").innerHTML};
    };

    // Poll whenever the WebSocket brings nothing: under a WSGI server, behind a proxy, or without a channel layer.
    let nextPoll = null; // its timer, or null while a poll is in progress
    const poll = async () => {
        clearTimeout(nextPoll);
        nextPoll = null;
        if (!isPushed() && !document.hidden) {
            const message = await fetchMessage().catch((error) => ({error}));
            if (isPushed()) {
                // The WebSocket has brought something newer.
            } else if (message.error) {
                setStatus(`${status.dataset.off} ${status.dataset.retrying} ${message.error.message}`, false);
                showUnknown();
            } else {
                receive(message);
                setStatus(`${status.dataset.polling} ${message.off || whyNotPushed}`.trim(), !message.off);
            }
        }
        nextPoll = setTimeout(poll, RETRY);
    };
    // A hidden page does not poll, so it is outdated when the visitor returns.
    document.addEventListener("visibilitychange", () => {
        if (nextPoll !== null) poll();
    });

    // The server closes the WebSocket unless the page's view keeps issuing tickets for it.
    const renew = async (socket) => {
        if (socket.readyState !== WebSocket.OPEN) return;
        try {
            const answer = await request("?ticket");
            socket.send((await answer.json()).ticket);
        } catch {
            // The next poll shows the reason.
        }
        setTimeout(renew, RENEWAL, socket);
    };

    let hasOpened = false;
    const connect = () => {
        const address = (location.protocol === "https:" ? "wss://" : "ws://") + location.host + status.dataset.path;
        const socket = new WebSocket(address);
        socket.onopen = () => {
            hasOpened = true;
            renew(socket);
        };
        socket.onmessage = (event) => {
            const message = JSON.parse(event.data);
            if (message.off) whyNotPushed = message.off;
            if (message.html) {
                [pushedAt, whyNotPushed] = [performance.now(), ""];
                setStatus(status.dataset.on, true);
            }
            receive(message);
        };
        socket.onclose = () => {
            [pushedAt, whyNotPushed] = [-Infinity, ""];
            if (hasOpened) setTimeout(connect, RETRY); // a server without WebSockets would log each attempt
        };
    };
    if (status.dataset.path && !("pollsOnly" in status.dataset)) connect();
    poll();
})();
