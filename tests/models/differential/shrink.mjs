// Reduces a failing program to one from which nothing can be removed.

/** `fails(program)` resolves to a program's failure, if it has one. Returns the smallest program and its failure. */
export async function shrink(program, failure, fails) {
  const truncated = (it, { step }) => ({ ...it, steps: it.steps.slice(0, step) });
  let smallest = { program: truncated(program, failure), failure };
  for (let hasShrunk = true; hasShrunk; ) {
    hasShrunk = false;
    // After a removal, the same index is the next candidate of the smaller program.
    for (let index = 0, candidate; (candidate = [...smallerPrograms(smallest.program)][index]); ) {
      const found = await fails(candidate);
      if (found) smallest = { program: truncated(candidate, found), failure: found };
      else index += 1;
      hasShrunk ||= Boolean(found);
    }
  }
  return smallest;
}

function* smallerPrograms(program) {
  const { servers, setup, options, clients, handlers, steps } = program;
  const withStatements = (step, statements) => ({ ...program, steps: replace(steps, step, { ...steps[step], statements }) });
  for (const index of [...steps.keys()].reverse()) yield { ...program, steps: replace(steps, index) };
  if (servers > 1) yield { ...program, servers: 1 };
  for (const key of Object.keys(setup)) yield { ...program, setup: omit(setup, key) };
  for (const key of Object.keys(options)) yield { ...program, options: omit(options, key) };
  for (const [index, client] of clients.entries()) {
    if (options.transports || client.transports[0] === "websocket") continue;
    yield { ...program, clients: replace(clients, index, { ...client, transports: ["websocket"] }) };
  }
  for (const [name, statements] of Object.entries(handlers)) {
    for (const smaller of smallerBlocks(statements)) yield { ...program, handlers: { ...handlers, [name]: smaller } };
  }
  for (const [index, { statements }] of steps.entries()) {
    for (const smaller of smallerBlocks(statements)) yield withStatements(index, smaller);
  }
}

function* smallerBlocks(statements) {
  for (const index of statements.keys()) yield replace(statements, index);
  for (const [index, statement] of statements.entries()) {
    for (const [position, piece] of statement.entries()) {
      if (!Array.isArray(piece)) continue;
      for (const optional of piece.keys()) yield replace(statements, index, replace(statement, position, replace(piece, optional)));
    }
  }
}

/** Returns a copy of `list` with `items` in place of the item at `index`. */
function replace(list, index, ...items) {
  return [...list.slice(0, index), ...items, ...list.slice(index + 1)];
}

function omit(object, key) {
  return Object.fromEntries(Object.entries(object).filter(([name]) => name !== key));
}
