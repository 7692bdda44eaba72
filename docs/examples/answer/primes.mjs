// The text of every answer.
import { setTimeout as sleep } from "node:timers/promises";

const PIECES = 2000;

/**
 * Yields the first 2,000 primes, one per piece.
 * @param {number} [intervalMs]
 * @returns {AsyncGenerator<string>}
 */
export async function* generatePrimes(intervalMs = 15) {
  const primes = [];
  for (let candidate = 2; primes.length < PIECES; candidate++) {
    if (primes.some((prime) => candidate % prime === 0)) continue;
    primes.push(candidate);
    await sleep(intervalMs);
    yield `${candidate} `;
  }
}
