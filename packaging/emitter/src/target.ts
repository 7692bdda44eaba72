import { describeInvalid, formatId } from "./ids";

/** Takes an emit: what it is called, and what the HTTP API is told. The field `invalid` is a reason to drop it. */
export type Take = (event: string, fields: Record<string, unknown>) => void;

/** Whom an event is for. Each step gives another target and leaves this one as it is. */
export class Target {
  constructor(
    protected readonly take: Take,
    private readonly fields: Readonly<Record<string, unknown>> = {},
    /** Absent for a broadcast. An empty list selects nobody. */
    private readonly rooms?: readonly string[],
    private readonly exceptions: readonly string[] = [],
  ) {}

  /** Only members of these rooms, besides those that were named before. */
  to(rooms: string | Iterable<string>): Target {
    return new Target(this.take, this.fields, (this.rooms ?? []).concat(toList(rooms)), this.exceptions);
  }

  /** The same. */
  in(rooms: string | Iterable<string>): Target {
    return this.to(rooms);
  }

  /** One user or several, on all devices. */
  user(ids: string | number | Iterable<string | number>): Target {
    const values = toList<unknown>(ids);
    const names = values.map((id) => formatId(id) ?? "");
    const target = this.to(names.map((name) => `user:${name}`));
    const index = names.indexOf("");
    return index === -1 ? target : target.invalidate(describeInvalid("a user id", values[index]));
  }

  /** Nobody in these rooms. */
  except(rooms: string | Iterable<string>): Target {
    return new Target(this.take, this.fields, this.rooms, this.exceptions.concat(toList(rooms)));
  }

  /** Clients of another namespace. */
  of(namespace: string): Target {
    if (typeof namespace?.startsWith !== "function") return this.invalidate(describeInvalid("a namespace", namespace));
    const name = namespace.startsWith("/") ? namespace : `/${namespace}`;
    return new Target(this.take, { ...this.fields, namespace: name }, this.rooms, this.exceptions);
  }

  /** The event may be dropped for a client that cannot take it now. */
  get volatile(): Target {
    return new Target(this.take, { ...this.fields, volatile: true }, this.rooms, this.exceptions);
  }

  /** Sends an event. Never throws, and need not be waited for. */
  emit(event: string, ...args: unknown[]): true {
    const { fields, rooms, exceptions } = this;
    if (rooms?.length === 0) return true;
    const whom = rooms ? { rooms } : { broadcast: true };
    const except = exceptions.length > 0 ? { except: exceptions } : {};
    this.take(event, { ...fields, ...whom, ...except, event, args });
    return true;
  }

  private invalidate(reason: string): Target {
    return new Target(this.take, { ...this.fields, invalid: reason }, this.rooms, this.exceptions);
  }
}

/** Returns the items of a collection, or else the single value. Strings and buffers are single values. */
function toList<T>(value: T | Iterable<T>): T[] {
  const boxed = Object(value) as object;
  const isCollection = Symbol.iterator in boxed && !(boxed instanceof String) && !ArrayBuffer.isView(boxed);
  return isCollection ? Array.from(value as Iterable<T>) : [value as T];
}
