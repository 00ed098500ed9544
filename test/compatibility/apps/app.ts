/** The shop, for `headrace start`. */
import { shop } from './shop.ts'

export default shop(process.env).app
