/** The `serve` of these tests: that of users, or the one of `headrace start` while `fast-path/all.long.test.ts` runs them again. */
import { serve as serveStandard, serveWithFastPath } from '../../src/edge/server/serve.ts'

export const pathSelection = { usesFastPath: false }

/** A server with hooks has no short way. */
export const serve: typeof serveStandard = (app, options) =>
  (pathSelection.usesFastPath && options?.register === undefined ? serveWithFastPath : serveStandard)(app, options)
