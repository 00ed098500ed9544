import { playOn } from './matches.ts'
import { placesOf } from './nodes.ts'

playOn(...placesOf('match'))
