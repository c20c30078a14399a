// Elements and tables. All that comes from the server is put in as text, never as HTML.

export const find = (selector) => document.querySelector(selector);

/** A new element; functions among the attributes are listeners, children are text or nodes. */
export function element(tag, attributes = {}, ...children) {
  const made = document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) {
    if (typeof value === "function") made.addEventListener(name, value);
    else if (value !== undefined && value !== false) made.setAttribute(name, value);
  }
  made.append(...children.filter((child) => child !== null && child !== undefined));
  return made;
}

/** Change a text only if it is another one, so that nothing is laid out for nothing. */
export function say(place, text) {
  if (place.textContent !== text) place.textContent = text;
}

/**
 * Fill a table, and keep the rows that are there: what is selected, hovered or focused stays so.
 *
 * A column has a `title` and, of a row, its `text` or a `node` that is made once for each `key`;
 * `mark` gives a class for the text.
 */
export function fill(table, columns, rows, key = (row, at) => at, rowClass = () => "") {
  if (!table.tHead) {
    const heads = columns.map((column) =>
      element("th", { scope: "col", class: place({ ...column, code: false }), title: column.hint }, column.title));
    table.append(element("thead", {}, element("tr", {}, ...heads)), element("tbody"));
  }
  const body = table.tBodies[0];
  const old = new Map([...body.rows].map((row) => [row.dataset.key, row]));
  rows.forEach((row, at) => {
    const name = String(key(row, at));
    let line = old.get(name);
    old.delete(name);
    if (!line) {
      line = element("tr", { "data-key": name });
      for (const column of columns) {
        const content = column.node ? column.node(row) : element("span");
        line.append(element("td", { class: place(column), "data-title": column.title }, content));
      }
    }
    line.className = rowClass(row, at);
    columns.forEach((column, index) => {
      if (column.node) return;
      const cell = line.cells[index].firstChild;
      const text = column.text(row);
      say(cell, text);
      const mark = column.mark?.(row) || "";
      if (cell.className !== mark) cell.className = mark;
    });
    if (body.rows[at] !== line) body.insertBefore(line, body.rows[at] || null);
  });
  while (body.rows.length > rows.length) body.deleteRow(-1);
  stackIfTooWide(table);
}

/** Say below a table why it has no rows. */
export function explainEmpty(table, reason) {
  const note = table.nextElementSibling ?? table.parentNode.appendChild(element("p", { class: "nothing" }));
  note.hidden = table.tBodies[0].rows.length > 0;
  say(note, reason);
}

/** Show rows as cards if the columns do not fit. Only a resize undoes it, so changing values cause no flicker. */
function stackIfTooWide(table) {
  if (table.offsetWidth > table.parentNode?.clientWidth + 1) table.classList.add("stacked");
}

addEventListener("resize", () => {
  for (const table of document.querySelectorAll("table")) {
    table.classList.remove("stacked");
    stackIfTooWide(table);
  }
});

const place = (column) => [column.left && "left", column.wide && "wide left", column.code && "code"].filter(Boolean).join(" ") || undefined;

const tip = find("#tip");

/** Say something at the pointer; nothing: be silent. */
export function hint(event, text) {
  tip.hidden = !text;
  if (!text) return;
  say(tip, text);
  tip.style.left = `${Math.min(event.clientX + 14, innerWidth - tip.offsetWidth - 8)}px`;
  tip.style.top = `${Math.max(event.clientY - tip.offsetHeight - 10, 4)}px`;
}

const probe = element("span", { hidden: "" });
document.documentElement.append(probe);

/** What a colour of the style sheet is in the present theme, for canvases. */
export function colour(name) {
  probe.style.color = `var(${name})`;
  return getComputedStyle(probe).color;
}

/** Its red, green and blue. */
export const channels = (name) => colour(name).match(/[\d.]+/g).slice(0, 3).map(Number);
