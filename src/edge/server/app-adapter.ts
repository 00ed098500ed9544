/**
 * Adapts the two kinds of app that an HTTP server can serve. For an app object, the owner runs in the server's process,
 * so a command that hangs or crashes takes the server down. For an app file, the app runs in separate processes
 * (`src/process`), so such a command only delays requests.
 */
import type { App } from '../../process/app-contract.ts'
import type { Link } from '../../link/contract.ts'
import { forward } from '../../link/forward.ts'
import { StopDeadline } from '../../link/stop-deadline.ts'
import { logEvents, type Logger } from '../../operate/observe/log.ts'
import { createMetrics } from '../../operate/observe/metrics.ts'
import { NodeProcesses } from '../../process/node-processes.ts'
import { packageRoot } from '../../process/package-info.ts'
import type { ServedApp } from '../../process/served-app-contract.ts'
import { describeApp } from '../../app/openapi/document.ts'

export type Servable = App | string | ServedApp

export function toServedApp(app: Servable, log: Logger): ServedApp {
  if (typeof app !== 'string') return 'kind' in app ? wrapAppObject(app, log) : app
  // In a user's bundle, this call throws before any process or folder is created.
  packageRoot()
  return new NodeProcesses({ file: app, log })
}

/**
 * Adds the operations for the metrics and the OpenAPI document, because the owner cannot provide the metrics or the
 * app's schemas.
 */
function wrapAppObject(app: App, log: Logger): ServedApp {
  const { definition, link } = app
  const metrics = createMetrics(definition)
  const stopLogging = logEvents(app.name, log)
  const stopDeadline = new StopDeadline(() => definition.options.stopTimeoutMs)
  stopDeadline.onBegin(() => app.announceStop?.(stopDeadline.delayMs))
  let unlisten: (() => void) | undefined
  const forwarded = forward(() => link)
  const withServices: Link = {
    ...forwarded,
    identity: link.identity,
    operations: {
      ...forwarded.operations,
      status: () => app.status(),
      // Use the app's status instead of the link's, because the app also reports a state before it starts and after it stops.
      readiness: () => app.status(),
      metrics: async () => {
        // Health metrics are unavailable until the app has started.
        const health = forwarded.operations.vitals().catch(() => undefined)
        return metrics.collectJson(app.status(), health)
      },
      openapi: async (prefix) => JSON.stringify(describeApp(definition, prefix)),
    },
  }
  return {
    link: withServices,
    apart: false,
    limits: definition.options,
    stopDeadline,
    load: async () => {},
    start: async () => {
      // If the app has failed or was stopped, `app.start()` throws.
      if ((await app.status()).state !== 'ready') await app.start()
    },
    stop: () => app.stop(),
    release: async () => {
      unlisten?.()
      stopLogging()
      metrics.close()
    },
    listens: (...address) => {
      unlisten?.()
      unlisten = app.listens?.(address)
    },
    counts: () => {},
  }
}
