/** What the rules ask of a balancer, and what they tell it. */

/** A node as a balancer needs it: where requests go, and whether new ones may. */
export interface Target {
  /** An IP address. */
  readonly host: string
  readonly port: number
  /** Where it answers GET /readyz, when that is another port. */
  readonly check?: Endpoint | undefined
  /** False when it answers what it has, and gets nothing new: it leaves, or gives no sign of life. */
  readonly acceptsRequests: boolean
  /** Its share of the requests, beside the other nodes. */
  readonly weight: number
}

/** Who gets a request: the node with the fewest at work, each in turn, or the one that a header field leads to. */
export type Algorithm = 'least-connections' | 'round-robin' | `hash:${string}`

/** What a configuration is made of. */
export interface BalancerSettings {
  /** The backend of HAProxy, or the upstream of nginx. */
  readonly name: string
  readonly algorithm: Algorithm
  /** Bytes of the header fields of a request that the nodes take. */
  readonly headerBytesMax: number
}

/** Bytes that hold the head of any request which the nodes take: they count neither separators nor what a balancer notes of each field. */
export const headerBufferBytes = ({ headerBytesMax }: BalancerSettings): number => Math.ceil(headerBytesMax / 1024 + 16) * 1024

/** Where something listens. */
export interface Endpoint {
  readonly host: string
  readonly port: number
}

/** A balancer that runs. */
export interface Balancer {
  /**
   * Sends requests to these nodes, and to no others. Costs next to nothing when
   * nothing has changed. Throws 'balancer-refused' or 'balancer-unreachable'; the
   * balancer then goes on as before, and the next call tries again.
   */
  setTargets(targets: readonly Target[]): Promise<void>
  /** Lets go of it. A program that was started here finishes what it has, and ends. */
  close(): Promise<void>
  /** Resolves when a program that was started here ends by itself; never for one that was running. */
  readonly failure: Promise<Error>
}
