/** The shop as a module for `headrace start`. */
import { defineShop } from './shop.ts'

export default defineShop(process.env).app
