// A DER writer. x509.CreateCertificate refuses to write most of the interesting certificates.

package main

import (
	"encoding/asn1"
	"slices"
)

var (
	derTrue = element(asn1.TagBoolean, []byte{0xff})
	derNull = element(asn1.TagNull)
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func element(tag byte, parts ...[]byte) []byte {
	encoded := must(asn1.Marshal(slices.Concat(parts...)))
	encoded[0] = tag
	return encoded
}

func sequence(parts ...[]byte) []byte { return element(0x30, parts...) }

func text(tag byte, content string) []byte { return element(tag, []byte(content)) }

func integer(number int) []byte { return must(asn1.Marshal(number)) }

func oid(arcs ...int) []byte { return must(asn1.Marshal(asn1.ObjectIdentifier(arcs))) }

func bitString(content ...byte) []byte { return element(asn1.TagBitString, []byte{0}, content) }
