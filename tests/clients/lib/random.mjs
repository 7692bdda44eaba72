// A seeded source of random choices.

export class Random {
  constructor(seed) {
    this.state = Math.imul(seed, 0x2c1b3c6d);
  }

  /** Returns a number in [0, 1): a Weyl sequence, mixed by MurmurHash3's finalizer. */
  next() {
    let bits = (this.state = (this.state + 0x9e3779b9) | 0);
    bits = Math.imul(bits ^ (bits >>> 16), 0x85ebca6b);
    bits = Math.imul(bits ^ (bits >>> 13), 0xc2b2ae35);
    return ((bits ^ (bits >>> 16)) >>> 0) / 2 ** 32;
  }

  chance(probability) {
    return this.next() < probability;
  }

  /** Returns an integer from `min` to `max`, both included. */
  integer(min, max) {
    return min + Math.floor(this.next() * (max - min + 1));
  }

  pick(choices) {
    return choices[this.integer(0, choices.length - 1)];
  }

  /** Returns `min` to `max` results of `create`. */
  list(min, max, create) {
    return Array.from({ length: this.integer(min, max) }, (_, index) => create(index));
  }

  /** Calls one function of the `[weight, function]` pairs. A weight of `false` excludes a pair. */
  weighted(...choices) {
    let rest = this.next() * choices.reduce((sum, [weight]) => sum + weight, 0);
    return choices.find(([weight]) => (rest -= weight) < 0)[1]();
  }
}
