/** Wraps a real app so that a test can inject a fault or a delay into one method of its link. */
import type { App } from '../../src/entries/index.ts'
import type { Link } from '../../src/link/contract.ts'

export function withLink(app: App, changes: Partial<Link>): App {
  const link = new Proxy(app.link, { get: (target, name) => Reflect.get(name in changes ? changes : target, name) as unknown })
  return withMembers(app, { link })
}

/** Returns a proxy of the app in which `members` replace the app's own members. */
export function withMembers(app: App, members: Partial<App>): App {
  return new Proxy(app, {
    get(target, name) {
      if (name in members) return Reflect.get(members, name) as unknown
      const value: unknown = Reflect.get(target, name, target)
      return typeof value === 'function' ? value.bind(target) : value
    },
  })
}

/** Wraps the app so that callers are notified that their command is persisted only after the test has called `releaseNotice`. */
export function delayPersistNotice(app: App): { wrapped: App; persistRequested: Promise<void>; releaseNotice: () => void } {
  const requested = Promise.withResolvers<void>()
  const gate = Promise.withResolvers<void>()
  const wrapped = withLink(app, {
    take: (message, caller) => {
      const taken = app.link.take(message, {
        settled: (outcome) => caller.settled(outcome),
        refused: (error) => caller.refused(error),
        kept: () => void gate.promise.then(() => caller.kept()),
      })
      return {
        keep: () => {
          requested.resolve()
          taken.keep()
        },
      }
    },
  })
  return { wrapped, persistRequested: requested.promise, releaseNotice: () => gate.resolve() }
}
