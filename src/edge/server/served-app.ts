/**
 * What a server puts on HTTP: an app object, whose owner runs in this process;
 * or the file of an app, which gets processes of its own (`src/process`). A hang or
 * a crash of a command ends the first kind of server, and only delays the second.
 */
import type { App } from '../../app/contract.ts'
import type { Link } from '../../link/contract.ts'
import { forward } from '../../link/forward.ts'
import { logEvents, type Logger } from '../../observe/log.ts'
import { createMetrics } from '../../observe/metrics.ts'
import { NodeProcesses } from '../../process/node-processes.ts'
import type { ServedApp } from '../contract.ts'
import { describeApp } from '../../app/openapi/document.ts'

/** An app object, the path of the file that exports one, or what a server is made of already. */
export type Servable = App | string | ServedApp

export function toServedApp(app: Servable, log: Logger): ServedApp {
  if (typeof app === 'string') return new NodeProcesses({ file: app, log })
  return 'kind' in app ? wrapAppObject(app, log) : app
}

/** The app object as a link whose operators are answered, too: its owner alone knows neither schemas nor what is counted. */
function wrapAppObject(app: App, log: Logger): ServedApp {
  const { definition, link } = app
  const metrics = createMetrics(definition)
  const stopLogging = logEvents(app.name, log)
  let unlisten: (() => void) | undefined
  const forwarded = forward(() => link)
  const withServices: Link = {
    ...forwarded,
    identity: link.identity,
    operations: {
      ...forwarded.operations,
      status: () => app.status(),
      // Unlike its link, the app has a state before its start and after its end.
      readiness: () => app.status(),
      metrics: async () => {
        // An app that is not started has none.
        const health = forwarded.operations.vitals?.().catch(() => undefined)
        return metrics.collectJson(app.status(), health)
      },
      openapi: async (prefix) => JSON.stringify(describeApp(definition, prefix)),
    },
  }
  return {
    link: withServices,
    apart: false,
    limits: definition.options,
    load: async () => {},
    start: async () => {
      // One that has failed or was stopped refuses to start.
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
