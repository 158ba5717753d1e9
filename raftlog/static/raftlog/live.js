/* Follows the cluster: puts the HTML that the server sends in its place, and draws the charts. No other file needed. */
"use strict";
(() => {
    const status = document.getElementById("rl-live");
    const fragment = document.getElementById("rl-fragment");
    if (!status || !fragment) return;
    const KEPT = 300, RETRY = 2000;
    let samples = [];

    const say = (text, on) => {
        if (status.textContent !== text) status.textContent = text;
        status.classList.toggle("rl-on", on);
        status.classList.toggle("rl-off", !on);
    };

    // Elements stay the same objects while their content changes: one that is made anew between the press and the
    // release of a mouse button gets no click, and loses the focus. Rows are known by their node, buttons by their value.
    const keyOf = (node) => node.id || (node.dataset && node.dataset.node) || (node.nodeName === "BUTTON" && node.value) || "";
    const isSame = (old, wanted) => old.nodeName === wanted.nodeName && keyOf(old) === keyOf(wanted);
    const IN_USE = "button:hover, button:active, button:focus";
    const isInUse = (node) => node.nodeType === Node.ELEMENT_NODE && (node.matches(IN_USE) || node.querySelector(IN_USE));

    const update = (old, wanted) => {
        if (old.nodeType !== Node.ELEMENT_NODE) {
            if (old.data !== wanted.data) old.data = wanted.data;
            return;
        }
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
                if (!isInUse(node)) node.remove(); // else with a later update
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

    // While a hand is on a button nothing moves: another button could come under the pointer.
    const STILL = 3000; // ms after which a pointer that does not move is no hand
    let movedAt = -STILL;
    document.addEventListener("pointermove", () => { movedAt = performance.now(); });
    const isAimedAt = () => fragment.querySelector("button:hover, button:active") && performance.now() - movedAt < STILL;

    const show = (html) => {
        if (isAimedAt()) return; // the next one comes within a second
        const made = document.createElement("template");
        made.innerHTML = html;
        const token = document.querySelector("input[name=csrfmiddlewaretoken]");
        made.content.querySelectorAll("input[name=csrfmiddlewaretoken]").forEach((input) => {
            if (token) input.setAttribute("value", token.value);
        });
        updateChildren(fragment, made.content);
    };

    // One for each stretch without a gap: where nothing was measured, nothing is drawn.
    const lines = (values, top, className) => {
        const stretches = [[]];
        values.forEach((value, number) => {
            const points = stretches[stretches.length - 1];
            if (value === null || value === undefined) {
                if (points.length) stretches.push([]);
                return;
            }
            const x = 300 * (KEPT - values.length + number) / (KEPT - 1);
            points.push(x.toFixed(1) + "," + (78 - 74 * value / top).toFixed(1));
        });
        return stretches.filter((points) => points.length).map((points) => {
            const polyline = document.createElementNS("http://www.w3.org/2000/svg", "polyline");
            if (points.length === 1) points.push(points[0]); // a dot
            polyline.setAttribute("points", points.join(" "));
            if (className) polyline.setAttribute("class", className);
            return polyline;
        });
    };

    const draw = (name, series, text) => {
        const svg = document.getElementById("rl-chart-" + name);
        if (!svg) return;
        const top = Math.max(1e-9, ...series.flat().filter((value) => value !== null && value !== undefined));
        svg.replaceChildren();
        samples.forEach((sample, number) => {
            // An election: the term is another one than a second ago.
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
        const short = (value) => value === null ? "–" : value.toFixed(value < 10 ? 1 : 0);
        draw("writes", [samples.map((s) => s.per_second)], short(last.per_second));
        draw("latency", [samples.map((s) => ms(s.p50)), samples.map((s) => ms(s.p99))], short(ms(last.p50)) + " / " + short(ms(last.p99)));
        draw("lag", [samples.map((s) => s.lag ?? null)], last.lag === undefined ? "–" : String(last.lag));
    };

    const lag = () => Math.max(0, ...[...fragment.querySelectorAll("[data-behind]")].map((cell) => parseInt(cell.textContent.replace(/[^0-9]/g, "") || "0", 10)));

    // The pages of `raft dashboard-url`, which have no session for a socket: loaded again, and again.
    const poll = async () => {
        try {
            const answer = await fetch(location.pathname, {cache: "no-store"});
            if (!answer.ok) throw new Error(await answer.text());
            const page = new DOMParser().parseFromString(await answer.text(), "text/html");
            show(page.getElementById("rl-fragment").innerHTML);
            say("Live.", true);
        } catch (error) {
            say("Live updates are off; they are tried again. " + error.message, false);
        }
        setTimeout(poll, RETRY);
    };

    const connect = () => {
        const address = (location.protocol === "https:" ? "wss://" : "ws://") + location.host + status.dataset.path;
        const socket = new WebSocket(address);
        socket.onopen = () => socket.send(JSON.stringify({page: status.dataset.page}));
        socket.onmessage = (event) => {
            const told = JSON.parse(event.data);
            if (told.off) say("Live updates are off: " + told.off, false);
            // A live sample may have come before the history.
            const earlier = (told.samples || []).filter((each) => !samples.length || each.at < samples[0].at);
            samples = earlier.concat(samples).slice(-KEPT);
            if (told.html) {
                show(told.html);
                say("Live.", true);
            }
            if (told.sample && (!samples.length || told.sample.at > samples[samples.length - 1].at)) {
                told.sample.lag = lag();
                samples = samples.concat([told.sample]).slice(-KEPT);
            }
            drawAll();
        };
        socket.onclose = () => {
            say("Live updates are off: the connection has ended; it is tried again.", false);
            setTimeout(connect, RETRY);
        };
    };
    if (status.dataset.path) connect();
    else poll();
})();
