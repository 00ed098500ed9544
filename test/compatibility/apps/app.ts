/** Exports the test app from shop.ts, so that `headrace start` can run it. */
import { shop } from './shop.ts'

export default shop(process.env).app
