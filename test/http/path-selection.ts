/** The `serve` of these tests: that of users, or the one of `headrace start` while `fast-path/all.long.test.ts` runs them again. */
import { serve as serveLong, serveShort } from '../../src/edge/server/serve.ts'

export const way = { isShort: false }

/** A server with hooks has no short way. */
export const serve: typeof serveLong = (app, options) =>
  (way.isShort && options?.register === undefined ? serveShort : serveLong)(app, options)
