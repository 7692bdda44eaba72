/** Time without progress after which a link stops waiting for other nodes, in milliseconds. */
const HOLD_TIMEOUT_MS = 1000;

interface Hold {
  isOver: boolean;
  /** What was written between this hold and the next. */
  frames: Buffer[];
}

/** Writes a link's frames in order, and can hold back later ones until something has happened on another link. */
export class WriteQueue {
  private holds: Hold[] = [];
  private timer: NodeJS.Timeout | undefined;
  /** The hold that has timed out, if any. Until it is over, there are no others. */
  private overdue: Hold | undefined;

  constructor(private readonly send: (frame: Buffer) => void) {}

  write(frame: Buffer): void {
    const hold = this.holds.at(-1);
    if (hold) hold.frames.push(frame);
    else this.send(frame);
  }

  /** Holds back what is written from now on, until `condition` resolves or the timeout. */
  holdUntil(condition: Promise<unknown>): void {
    if (this.overdue && !this.overdue.isOver) return;
    const hold: Hold = { isOver: false, frames: [] };
    if (this.holds.push(hold) === 1) this.restartTimer();
    void condition.then(() => {
      hold.isOver = true;
      if (hold !== this.holds[0]) return;
      while (this.holds[0]?.isOver) this.holds.shift()?.frames.forEach(this.send);
      this.restartTimer();
    });
  }

  /** Ends all holds. */
  release(): void {
    for (const { frames } of this.holds.splice(0)) frames.splice(0).forEach(this.send);
  }

  /** Forgets the frames of a connection that is lost. */
  clear(): void {
    this.holds = [];
  }

  private restartTimer(): void {
    clearTimeout(this.timer);
    const [first] = this.holds;
    const expire = (): void => {
      if (first !== this.holds[0]) return;
      this.overdue = first;
      this.release();
    };
    // If this process was blocked, the response is waiting to be read.
    if (first) this.timer = setTimeout(() => setImmediate(expire), HOLD_TIMEOUT_MS);
  }
}
