/** Exports the test app from billing.ts, so that `headrace migrate` can create its tables. */
import { billing } from './billing.ts'

export default billing(process.env).app
