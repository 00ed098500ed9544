/**
 * Selects the `serve` function that the HTTP tests use. The default is the public `serve`. While
 * `fast-path/all.long.test.ts` reruns the tests, they use the variant with the fast path, as `headrace start` does.
 */
import { serve as serveStandard, serveWithFastPath } from '../../src/edge/server/serve.ts'

export const pathSelection = { usesFastPath: false }

/** A server that registers Fastify hooks cannot use the fast path, so it always gets the standard `serve`. */
export const serve: typeof serveStandard = (app, options) =>
  (pathSelection.usesFastPath && options?.register === undefined ? serveWithFastPath : serveStandard)(app, options)
