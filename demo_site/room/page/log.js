/* Draws every node's log in its own lane. A column is a log index and a box is an entry. A moving element is a message
   that a node is currently delaying. */
"use strict";
const still = matchMedia("(prefers-reduced-motion: reduce)");
const html = (name, attributes = {}, ...children) => {
    const element = document.createElement(name);
    for (const [key, value] of Object.entries(attributes)) element.setAttribute(key, value);
    element.append(...children);
    return element;
};
// Touch the DOM only when something has changed, so that an idle page costs nothing.
const write = (element, text) => { if (element.firstChild?.data !== text) element.textContent = text; };
const style = (element, name) => { if (element.className !== name) element.className = name; };
const move = (element, x, y = 0) => { element.style.transform = `translate(${x}px, ${y}px)`; };
const sizeOf = (label) => (/.{4}|..M/.test(label) ? "long" : "");
const counted = (count, one, many) => `${count.toLocaleString("en")} ${count === 1 ? one : many}`;

const SPARE = 3; // boxes beyond the edge, for those that slide out
const KEPT = 100; // names of entries
const FAR = 500, NEAR = 5; // entries behind. A lane that was FAR behind shows its progress, until it is NEAR
const ACTIONS = [["kill", "Kill"], ["cut", "Cut off"], ["back", "Bring back"]];
const ROLES = {leader: "leader", follower: "follower", candidate: "candidate", pre_candidate: "candidate"};
const STATES = {killed: "killed", starting: "starting"};

const LOOKS = {
    coming: "It is in transit.",
    stored: "It is on this disk.",
    committed: "A majority has stored it, and this node is about to find out.",
    applied: "This node has applied the entry to its database.",
    lonely: "Too few disks have it. It will be replaced by the leader’s entry.",
};

class Logs {
    constructor(place, names, act) {
        this.place = place;
        this.lanes = {};
        this.flights = new Map();
        this.entries = new Map();
        this.newest = {index: 0, term: 0}; // the newest entry that is a request to the bank
        this.base = this.first = 1;
        for (const name of names) this.lanes[name] = this.lane(name, act);
        this.over = html("div", {class: "strip"});
        this.votes = html("div", {id: "votes"});
        place.replaceChildren(...Object.values(this.lanes).map((lane) => lane.element), html("div", {id: "flights"}, this.over), this.votes);
        this.measure();
    }

    lane(name, act) {
        const lane = {name, slots: [], most: 0, buttons: {}};
        lane.role = html("button", {type: "button", class: "word"});
        lane.about = html("span", {class: "about"});
        const buttons = html("span", {class: "buttons"});
        for (const [action, text] of ACTIONS) {
            lane.buttons[action] = html("button", {type: "button", "aria-label": `${text} ${name}`}, text);
            lane.buttons[action].onclick = () => { if (lane.buttons[action].ariaDisabled !== "true") act(action, name); };
            buttons.append(lane.buttons[action]);
        }
        lane.strip = html("div", {class: "strip"});
        lane.track = html("div", {class: "track", role: "img"}, lane.strip);
        lane.bar = html("i");
        lane.left = html("span");
        lane.progress = html("div", {class: "progress", hidden: ""}, lane.left, html("div", {}, lane.bar));
        lane.badge = html("span", {class: "badge", "aria-hidden": "true"}, name);
        lane.element = html("article", {class: "lane", "aria-label": `Node ${name}`, "data-node": name},
            lane.badge, html("header", {}, lane.role, lane.about), buttons, lane.track, lane.progress);
        return lane;
    }

    measure() {
        const root = getComputedStyle(document.documentElement);
        this.cell = parseFloat(root.getPropertyValue("--cell"));
        const width = Object.values(this.lanes)[0].track.clientWidth;
        this.columns = Math.max(4, Math.floor((width + 6) / this.cell));
        for (const lane of Object.values(this.lanes)) {
            lane.top = lane.element.offsetTop;
            lane.y = lane.top + lane.track.offsetTop;
            lane.strip.replaceChildren();
            lane.slots = Array.from({length: this.columns + SPARE}, () => {
                const text = html("b"), box = html("span", {class: "cell", hidden: ""}, html("i"), text);
                lane.strip.append(box);
                return {box, text, index: 0, term: 0, look: ""};
            });
        }
    }

    /** The short label for an entry's box. */
    name(index, term) { return this.entries.get(index)?.[term]?.[0] || ""; }

    /** The sentence for a box under the pointer. */
    about(box) {
        const names = this.entries.get(+box.dataset.index)?.[box.dataset.term];
        return `Entry ${box.dataset.index}, of term ${box.dataset.term}${names ? `: ${names[1]}` : ""}. ${LOOKS[box.classList[1]]}`;
    }

    /** Record a new entry's names: [short label, sentence]. */
    learn(index, term, names) {
        this.entries.set(index, {...this.entries.get(index), [term]: names});
        this.entries.delete(index - KEPT);
        const [label, sentence] = names;
        const isNewer = (term - this.newest.term || index - this.newest.index) > 0;
        if (isNewer && !"★·".includes(label)) this.newest = {index, term, sentence, hasEffect: !"✕=".includes(label), isDropped: false};
    }

    x(index) { return (index - this.base) * this.cell; }

    draw(view, now) {
        const nodes = Object.keys(this.lanes).map((name) => ({name, ...view[`node:${name}`]}));
        if (nodes.every((node) => node.last === null)) return;
        // The authoritative log is the committed one. `truth` gives the term of an entry there.
        const best = nodes.reduce((a, b) => (b.committed > a.committed ? b : a));
        const truth = (index) => (index <= best.committed ? termAt(best, index) : 0);
        if (![0, this.newest.term].includes(truth(this.newest.index))) this.newest.isDropped = true;
        const newest = Math.max(...nodes.map((node) => node.last || 0));
        const coming = {}, lead = view[`node:${view.leader}`] || best;
        for (const [, kind, , to, first, last] of view.held || []) {
            if (kind === "entries") (coming[to] ||= []).push([first, last]);
        }
        this.slide(newest);
        for (const node of nodes) this.drawLane(this.lanes[node.name], node, {best, lead, truth, newest, coming: coming[node.name] || []});
        this.fly(view.held || [], lead, now);
    }

    slide(newest) {
        const first = Math.max(1, newest - this.columns + 1);
        if (first === this.first && this.placed) return;
        const jumps = Math.abs(first - this.first) > SPARE || !this.placed;
        if (jumps && Math.abs(first - this.base) > 1000) this.base = first; // keep the coordinates small
        this.first = first;
        this.placed = true;
        for (const strip of [...Object.values(this.lanes).map((lane) => lane.strip), this.over]) {
            style(strip, jumps || still.matches ? "strip" : "strip slides");
            move(strip, -this.x(first));
        }
    }

    drawLane(lane, node, {best, lead, truth, newest, coming}) {
        const what = node.state === "up" ? node.role || "starting" : node.state;
        const behind = best.committed - (node.applied || 0);
        lane.most = behind > (lane.most ? NEAR : FAR) ? Math.max(lane.most, behind) : 0;
        style(lane.element, `lane ${what}${node.cut ? " cut" : ""}${lane.most ? " far" : ""}`);
        lane.element.dataset.seen = `${node.state} ${node.role} ${node.term} ${node.committed} ${node.applied}`;
        write(lane.role, node.state === "up" ? ROLES[node.role] || "" : STATES[node.state] || node.state);
        lane.role.dataset.word = node.state === "up" ? ROLES[node.role] : node.state;
        write(lane.about, node.cut ? `reaches ${node.reaches} of ${Object.keys(this.lanes).length}` : node.state === "up" ? `in term ${node.term}` : "");
        this.drawButtons(lane.buttons, node);
        const label = `${counted(node.last || 0, "entry", "entries")}, ${node.applied || 0} in the database`;
        if (lane.label !== label) lane.track.setAttribute("aria-label", lane.label = label);

        lane.progress.hidden = !lane.most;
        if (lane.most) {
            write(lane.left, `${behind.toLocaleString("en")} behind`);
            lane.bar.style.transform = `scaleX(${1 - behind / lane.most})`;
        }
        for (let index = Math.max(1, this.first - 1); index <= Math.max(newest, this.first + this.columns - 1); index++) {
            const term = termAt(node, index);
            let look = "";
            if (term && truth(index) && truth(index) !== term) look = "lonely";
            else if (term && index <= node.applied) look = "applied";
            else if (term && truth(index)) look = "committed";
            else if (term && index <= node.stored) look = "stored";
            else if (term || coming.some(([first, last]) => first <= index && index <= last)) look = "coming";
            const its = term || (look && termAt(lead, index));
            this.drawBox(lane, index, its, look, look ? this.name(index, its) : "");
        }
    }

    /** A lane always has a button, so that one that disappears can pass the focus on. */
    drawButtons({kill, cut, back}, node) {
        const focused = [kill, cut, back].find((button) => button === document.activeElement);
        kill.hidden = node.state !== "up";
        cut.hidden = node.state !== "up" || node.cut;
        back.hidden = node.state === "up" && !node.cut;
        const isStarting = `${node.state === "starting"}`;
        if (back.ariaDisabled !== isStarting) back.ariaDisabled = isStarting;
        if (focused?.hidden) (back.hidden ? kill : back).focus({preventScroll: true});
    }

    drawBox(lane, index, term, look, text) {
        const slot = lane.slots[index % lane.slots.length];
        if (slot.index === index && slot.look === look && slot.term === term && slot.text.textContent === text) return;
        if (slot.index === index && slot.term && slot.look !== "coming" && slot.term !== term) this.fall(lane, slot);
        if (slot.index !== index) move(slot.box, this.x(index));
        Object.assign(slot, {index, term, look});
        slot.box.hidden = !look;
        style(slot.box, `cell ${look} t${(term + 5) % 6}`);
        Object.assign(slot.box.dataset, {index, term});
        write(slot.text, text);
        style(slot.text, sizeOf(text));
    }

    /** Animate an entry that the node has discarded. */
    fall(lane, slot) {
        if (still.matches) return;
        const box = slot.box.cloneNode(true);
        lane.strip.append(box);
        const at = `translate(${this.x(slot.index)}px, `;
        box.animate([{transform: `${at}0)`}, {transform: `${at}0) rotate(-8deg)`, offset: 0.35}, {transform: `${at}44px) rotate(20deg)`}], {duration: 1100, easing: "ease-in"}).onfinish = () => box.remove();
    }

    /** One element for each message that is held. It arrives when the message does. */
    fly(held, lead, now) {
        const seen = new Set();
        if (still.matches) held = []; // the boxes show the same information
        for (const [number, kind, from, to, first, last, due] of held) {
            seen.add(number);
            let flight = this.flights.get(number);
            if (!flight) this.flights.set(number, flight = this.flight(kind, from, to, first, last, termAt(lead, last) || lead.term));
            if (due === null || flight.due === due) continue;
            flight.due = due;
            const duration = Math.max(60, (due - now) * 1000);
            flight.element.animate([{transform: flight.start}, {transform: flight.end}], {duration, easing: "cubic-bezier(.45,.05,.35,1)", fill: "both"});
        }
        for (const [number, {element}] of this.flights) {
            if (seen.has(number)) continue;
            element.remove();
            this.flights.delete(number);
        }
    }

    flight(kind, from, to, first, last, term) {
        const [a, b] = [this.lanes[from], this.lanes[to]], side = Math.sign(b.top - a.top);
        let element, x = this.x(Math.min(Math.max(last, this.first), this.first + this.columns - 1)), [start, end] = [a.y, b.y];
        const isVote = kind === "vote" || kind === "no";
        if (isVote) {
            element = html("span", {class: `flight vote ${kind}`}, kind);
            [x, start, end] = [0, a.top + 14, b.top + 14];
        } else if (kind === "entries") {
            const text = last > first ? `${last - first + 1}` : this.name(last, term);
            element = html("span", {class: `flight entries cell t${(term + 5) % 6}`}, html("i"), html("b", {class: sizeOf(text)}, text));
        } else element = html("span", {class: `flight note ${kind}`}, "✓");
        (isVote ? this.votes : this.over).append(element);
        move(element, x, start + 9 * side);
        return {element, start: `translate(${x}px, ${start}px)`, end: `translate(${x}px, ${end}px)`};
    }
}

const termAt = (node, index) => {
    const position = node.terms ? index - node.last + node.terms.length - 1 : -1;
    return position >= 0 && position < node.terms.length ? node.terms[position] : 0;
};
