// Helpers of the load generators in this directory.
package main

import (
	"fmt"
	"log"
)

func bulk(text string) string {
	return fmt.Sprintf("$%d\r\n%s\r\n", len(text), text)
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
