/** Keeps a live query from calling another query, whose reads would not be recorded. */
import { HeadraceError } from '../../std/errors/errors.ts'
import { OnDemandStorage } from '../queries/on-demand-storage.ts'

const storage = new OnDemandStorage<{ readonly app: string; readonly query: string }>()

export function beginLiveLoad(app: string, query: string): { run(load: () => unknown): unknown; end(): void } {
  const running = { app, query }
  storage.begin(running)
  return { run: (load) => storage.run(running, load), end: () => storage.end(running) }
}

/** Throws 'app-invalid' if the `load` of one of the app's live queries is calling. */
export function refuseInLiveLoad(app: string, called: string): void {
  const running = storage.current
  if (running?.app !== app) return
  throw new HeadraceError(
    'app-invalid',
    `Query '${running.query}' is live, so it cannot call query '${called}'. Declare the tables, and pass them to a function that both queries use.`,
  )
}
