/* The page: displays the state that the server pushes, and sends the visitor's actions. */
"use strict";
(() => {
    const $ = (id) => document.getElementById(id);
    const WORDS = {
        node: "A server that runs the Django site and raftlog. Here, each is a real process on this machine.",
        leader: "The node that puts all writes in order and replicates them to the others. A term has at most one leader.",
        follower: "A node that stores what the leader sends.",
        candidate: "A node that has not heard from a leader and is asking the others to vote for it.",
        term: "A numbered period of leadership. Each election starts a new term, shown in a different color.",
        majority: "More than half of all nodes. Any two majorities have a node in common, so two groups can never make conflicting decisions.",
        entry: "One record in the log, such as a transfer.",
        log: "All writes in order. Each node keeps a copy on its disk.",
        committed: "Stored on a majority of the nodes. A committed entry can never be lost.",
        killed: "The process was stopped abruptly, as in a power failure. The data on its disk is intact.",
        starting: "The process is starting and reading its data from disk.",
    };
    const NUMBERS = ["no", "one", "two", "three", "four", "five", "six", "seven", "eight", "nine"];
    const word = (number) => NUMBERS[number] || `${number}`;
    const money = (cents) => (cents / 100).toLocaleString("en", {minimumFractionDigits: cents % 100 ? 2 : 0});

    let view = {}, logs = null, names = [], isDrawing = false, unspoken = [];

    /** Send an action. If the server refuses it, pass the reason to `report`. */
    const act = async (action, on = "", report = (text) => tell([text, "down"])) => {
        const response = await fetch("act", {method: "POST", headers: {"content-type": "application/json"}, body: JSON.stringify({action, on})});
        if (response.ok) return;
        const {error} = await response.json();
        report(error);
        unspoken.push(error);
    };

    // Explanations, under the pointer, on focus and on touch

    const tip = $("tip");
    const explain = (button) => {
        const text = button.matches(".cell") ? logs.about(button) : WORDS[button.dataset.word];
        if (!text) return;
        tip.textContent = text;
        tip.hidden = false;
        button.setAttribute("aria-describedby", "tip");
        const at = button.getBoundingClientRect();
        const left = Math.min(Math.max(8, at.left), document.documentElement.clientWidth - tip.offsetWidth - 8);
        const isBelow = at.top < tip.offsetHeight + 12;
        move(tip, left + scrollX, scrollY + (isBelow ? at.bottom + 8 : at.top - tip.offsetHeight - 8));
    };
    const hush = () => {
        tip.hidden = true;
        document.querySelector("[aria-describedby=tip]")?.removeAttribute("aria-describedby");
    };
    const onWord = (does) => (event) => { if (event.target.matches?.(".word, .lane .cell")) does(event.target); };
    for (const kind of ["pointerover", "focusin", "click"]) document.addEventListener(kind, onWord(explain));
    document.addEventListener("pointerout", onWord((button) => { if (button !== document.activeElement) hush(); }));
    document.addEventListener("focusout", hush);
    document.addEventListener("keydown", (event) => { if (event.key === "Escape") hush(); });

    /** Turn the first occurrence of each glossary word into a button that explains it. */
    const explained = (text) => {
        const parts = text.split(/\b(leader|candidate|term|majority|log|committed)\b/);
        return parts.map((part, i) => (i % 2 && parts.indexOf(part) === i ? html("button", {type: "button", class: "word", "data-word": part}, part) : part));
    };

    // Actions

    document.querySelectorAll("#pace input").forEach((input) => { input.onchange = () => act("pace", input.value); });
    $("step").onclick = () => act("step");
    $("pay").onsubmit = (event) => {
        event.preventDefault();
        act("pay", $("name").value, (text) => write($("deposit"), text));
        $("pay").reset(); // the name is required, so the form cannot be sent twice
    };
    $("deposit-step").onclick = () => act("step");

    // After the first click, the opposite button or another one is under the pointer, so a double click counts once.
    // Only a step may be repeated quickly.
    const actsOnce = (target) => target.closest("button:not(.word, #step, #deposit-step)");
    const DOUBLE_TAP = {milliseconds: 500, pixels: 24};
    let lastTap = null;
    const isDoubleTap = (event) => { // not every browser counts taps in `detail`
        if (event.pointerType !== "touch") return false;
        const before = lastTap;
        lastTap = event;
        return before !== null && event.timeStamp - before.timeStamp < DOUBLE_TAP.milliseconds
            && Math.hypot(event.clientX - before.clientX, event.clientY - before.clientY) < DOUBLE_TAP.pixels;
    };
    document.addEventListener("click", (event) => {
        const isRepeat = isDoubleTap(event) || event.detail > 1;
        if (!isRepeat || !actsOnce(event.target)) return;
        event.preventDefault();
        event.stopPropagation();
    }, {capture: true});
    // The same holds for a key that is held down, because the focus passes to the opposite button.
    document.addEventListener("keydown", (event) => {
        if (event.repeat && event.key === "Enter" && actsOnce(event.target)) event.preventDefault();
    });

    // Rendering

    const link = (name, path, title) => html("a", {"data-site": name, "data-path": path, target: "_blank", rel: "noopener", title: `${title} on node ${name}`}, name);

    /** Only a node that is up has links, because the others would refuse the connection. */
    const drawLinks = () => {
        for (const each of document.querySelectorAll("a[data-site]")) {
            const {site, path} = each.dataset;
            if (view[`node:${site}`].state !== "up") each.removeAttribute("href");
            else if (!each.href) each.href = view.sites[site] + path;
        }
    };

    const begin = () => {
        names = Object.keys(view).filter((part) => part.startsWith("node:")).map((part) => part.slice(5));
        const majority = Math.floor(names.length / 2) + 1;
        $("tolerance").replaceChildren(
            "A write is confirmed once a ", ...explained("majority"), ` has it, so any ${word(names.length - majority)} of the ${word(names.length)} can fail.`);
        $("disks").replaceChildren(...names.map((_, i) => html("i", i + 1 === majority ? {class: "last"} : {})));
        $("scenes").replaceChildren(...view.scenes.map(([name, title, point]) => {
            const button = html("button", {type: "button", "data-scene": name}, html("b", {}, title), html("span", {}, point), html("em"));
            button.onclick = () => {
                if (view.scene === name) return act("leave");
                // On a narrow screen, the scene would otherwise play out of view.
                if (matchMedia("(max-width: 1000px)").matches) $("story").parentElement.scrollIntoView({behavior: still.matches ? "auto" : "smooth"});
                return act("scene", name);
            };
            return button;
        }));
        $("banks").replaceChildren(...names.map((name) => link(name, "", "The bank")));
        $("admins").replaceChildren(...names.map((name) => link(name, "admin/", "The admin")));
        document.querySelectorAll(".user").forEach((each) => write(each, view.user));
        for (const id of ["lines", "deposit", "rows"]) $(id).replaceChildren();
        delete $("rows").dataset.people;
        logs = new Logs($("lanes"), names, act);
    };

    const drawNewest = () => {
        const {index, term, sentence, hasEffect, isDropped} = logs.newest;
        if (!index) return;
        const nodes = names.map((name) => view[`node:${name}`]);
        // A node reports the terms of only its latest entries.
        const stores = (node) => (termAt(node, index) ? node.stored >= index && termAt(node, index) === term : node.applied >= index && !isDropped);
        const has = nodes.filter(stores).length;
        const isMost = has > names.length / 2, up = nodes.filter((node) => node.state === "up");
        const leader = view[`node:${view.leader}`];
        const isLive = view.pace === "live";
        const what = isDropped ? `Dropped: ${sentence}.` : `${sentence}.`;
        write($("newest-what"), isLive ? `${counted(view.rate, "transfer", "transfers")} a second` : what);
        $("newest-what").title = $("newest-what").textContent; // a long one is cut off
        style($("newest-what"), isLive || (hasEffect && !isDropped) ? "" : "void");
        [...$("disks").children].forEach((disk, i) => disk.classList.toggle("has", i < has));
        style($("disks"), isMost ? "most" : "");
        $("disks").hidden = isLive;
        const disks = `On ${has} of ${names.length} disks`;
        let how = `${disks}. That is not enough yet.`;
        if (isLive) how = "The messages are too fast to see. Slow motion holds them back.";
        else if (isDropped) how = "It was never committed, and another entry has taken its place.";
        else if (up.length && up.every((node) => node.applied >= index)) how = `${disks}. It is committed, and every running node has applied it.`;
        else if (leader && !leader.cut && up.every((node) => node.cut || node.applied >= index)) how = `${disks}. It is committed, and every connected node has applied it.`;
        else if (leader?.committed >= index) how = `${disks}. It is committed: node ${view.leader} has confirmed it and is notifying the others.`;
        else if (isMost) how = `${disks}: a majority. It can no longer be lost.`;
        if (!isLive && !hasEffect) how += " No money moves.";
        if (view.pace === "steps" && how !== $("newest-how").textContent) unspoken.push(how);
        write($("newest-how"), how);
    };

    const drawBank = () => {
        const banks = names.map((name) => view[`bank:${name}`]);
        const newest = banks.reduce((a, b) => ((b?.applied ?? -1) > (a?.applied ?? -1) ? b : a), null);
        if (!newest) return;
        const people = newest.accounts.map(([name]) => name), table = $("rows");
        if (table.dataset.people !== people.join()) {
            table.dataset.people = people.join();
            const row = (title, isHead = false) => html("tr", {}, html("th", {scope: "row"}, title), ...names.map((name) => (isHead
                ? html("th", {scope: "col"}, link(name, "", "The bank")) : html("td"))));
            table.replaceChildren(html("thead", {}, row("", true)), html("tbody", {}, ...people.map((name) => row(name))), html("tfoot", {}, row("deposits"), row("total")));
            table.tHead.rows[0].cells[0].replaceWith(html("td"));
        }
        banks.forEach((bank, column) => {
            const cell = (row) => row.cells[column + 1];
            people.forEach((_, i) => {
                const balance = bank?.accounts[i]?.[1];
                write(cell(table.tBodies[0].rows[i]), balance === undefined ? "–" : money(balance));
                style(cell(table.tBodies[0].rows[i]), balance === newest.accounts[i][1] ? "" : "old");
            });
            const all = (bank?.accounts || []).reduce((sum, [, balance]) => sum + balance, 0);
            write(cell(table.tFoot.rows[0]), money(bank?.paid_in || 0));
            write(cell(table.tFoot.rows[1]), money(all));
            style(cell(table.tFoot.rows[1]), all === (bank?.paid_in || 0) ? "right" : "wrong");
        });
        write($("count"), `${counted(newest.transfers, "transfer has", "transfers have")} been made. A node whose numbers differ has not applied the latest ones yet.`);
    };

    const tell = ([text, kind]) => {
        $("lines").prepend(html("li", {class: kind}, ...explained(text)));
        if ($("lines").children.length > 30) $("lines").lastChild.remove();
    };
    // Batch the announcements for screen readers.
    setInterval(() => { if (unspoken.length) $("spoken").textContent = unspoken.splice(0).join(" "); }, 1500);

    const draw = () => {
        isDrawing = false;
        style($("lanes"), view.pace);
        logs.draw(view, view.now);
        drawNewest();
        drawBank();
        drawLinks();
        write($("health"), view.health);
        $("health").className = view.leader ? "" : "ill";
        document.querySelectorAll("#pace input").forEach((input) => { input.checked = input.value === view.pace; });
        $("step").hidden = $("holding").hidden = view.pace !== "steps";
        $("deposit-waits").hidden = view.pace !== "steps" || !view.has_open_deposit;
        for (const button of $("scenes").children) {
            const isOn = button.dataset.scene === view.scene;
            button.setAttribute("aria-pressed", isOn);
            write(button.lastChild, isOn ? "■ Leave this scene" : "▶ Play");
        }
    };

    const connect = () => {
        const socket = new WebSocket(`ws://${location.host}/events`);
        socket.onmessage = (event) => {
            const isFirst = !logs, changed = Object.entries(JSON.parse(event.data));
            for (const [part, value] of changed) if (!/^(entry|line):/.test(part)) view[part] = value;
            if (isFirst) begin();
            for (const [part, value] of changed) {
                const [kind, number, term] = part.split(":");
                if (kind === "entry") logs.learn(+number, +term, value);
                if (kind === "deposit") write($("deposit"), value[0]);
                if (kind !== "line") continue;
                tell(value);
                if (!isFirst) unspoken.push(value[0]);
            }
            if (!isDrawing) requestAnimationFrame(draw);
            isDrawing = true;
        };
        socket.onclose = () => {
            $("health").textContent = "The demo has ended. This is its final state.";
            $("health").className = "ill";
            document.querySelectorAll("button:not(.word), input").forEach((each) => { each.disabled = true; });
            document.querySelectorAll("a[data-site]").forEach((each) => each.removeAttribute("href"));
            setTimeout(connect, 2000);
        };
        // This may be a different demo, so redraw everything.
        socket.onopen = () => {
            view = {};
            logs = null;
            document.querySelectorAll("button, input").forEach((each) => { each.disabled = false; });
        };
    };
    connect();
    new ResizeObserver(() => {
        if (!logs) return;
        logs.measure();
        logs.placed = false;
        logs.draw(view, view.now);
    }).observe($("lanes"));
})();
