/** Closes a server when the process receives a termination signal. */
import { Server } from 'node:net'
import type { Server as HttpServer } from 'node:http'
import { Lifetime } from '../../std/async/lifetime.ts'
import { createIdleSweeper } from './connections.ts'
import type { RunningServer } from './serve.ts'

/**
 * Closes the server and exits the process on SIGTERM or SIGINT.
 *
 * ```ts
 * const server = await serve(app, { port: 8080 })
 * // The requests in flight finish before the process exits.
 * closeOnSignals(server)
 * ```
 *
 * The exit code is 0 if the server closed cleanly, and 1 otherwise. A second signal exits immediately. For a Fastify
 * server or a NestJS application, each connection is closed as soon as its response has been sent. Returns a function
 * that removes the signal handlers.
 */
export function closeOnSignals(server: Pick<RunningServer, 'close'>, exit: (code: number) => void = process.exit): () => void {
  const [lifetime, raw] = [new Lifetime(), rawServerOf(server)]
  const sweep = raw instanceof Server ? createIdleSweeper(raw as HttpServer, lifetime) : null
  let isClosing = false
  const onSignal = (): void => {
    if (isClosing) return exit(1)
    isClosing = true
    sweep?.()
    server
      .close()
      .finally(() => lifetime.end())
      .then(
        () => exit(0),
        () => exit(1),
      )
  }
  process.on('SIGTERM', onSignal).on('SIGINT', onSignal)
  return () => {
    process.off('SIGTERM', onSignal).off('SIGINT', onSignal)
  }
}

function rawServerOf(server: { readonly close: unknown; readonly server?: unknown; getHttpServer?(): unknown }): unknown {
  return server.getHttpServer?.() ?? server.server
}
