/** The interface between the shared balancing logic and a specific balancer, such as HAProxy or nginx. */

export interface Target {
  /** The node's IP address. */
  readonly host: string
  readonly port: number
  /** The address at which the node serves GET /readyz, if it uses a separate port for that route. */
  readonly check?: Endpoint | undefined
  /**
   * False if the node is shutting down or has stopped sending heartbeats. Such a node receives no new requests, but may
   * finish its requests in flight.
   */
  readonly acceptsRequests: boolean
  /** The node's share of the requests, relative to the other nodes. */
  readonly weight: number
}

/** `hash:NAME` selects the node by the hash of a request header. */
export type Algorithm = 'least-connections' | 'round-robin' | `hash:${string}`

export interface BalancerSettings {
  /** The name of the HAProxy backend or of the nginx upstream. */
  readonly name: string
  readonly algorithm: Algorithm
  /** The maximum size of the request headers that the nodes accept. */
  readonly headerBytesMax: number
}

/** Includes a margin, because the nodes' limit counts neither the separators nor the balancer's overhead per header. */
export const headerBufferBytes = ({ headerBytesMax }: BalancerSettings): number => Math.ceil(headerBytesMax / 1024 + 16) * 1024

export interface Endpoint {
  readonly host: string
  readonly port: number
}

export interface Balancer {
  /**
   * Makes the balancer send requests to exactly these nodes. The call is cheap if nothing has changed. Throws
   * 'balancer-refused' or 'balancer-unreachable'. After an error, the balancer continues as before, and the next call
   * retries the update.
   */
  setTargets(targets: readonly Target[]): Promise<void>
  /** Stops managing the balancer. If this process started the balancer, the balancer finishes its requests in flight and exits. */
  close(): Promise<void>
  /** Resolves if a balancer that this process started exits unexpectedly. Never resolves for a balancer that was already running. */
  readonly failure: Promise<Error>
}
