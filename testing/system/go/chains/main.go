// Judges certificates by crypto/x509, as etcd does.
//
// Each line of the input is "SERVER OWN SENT TRUSTED": the name that is expected of a server, or "-" for a client, then
// certificates in hexadecimal DER, those of a list separated by commas, "-" for an empty one. Each line of the output is "ok"
// or the reason of the refusal.
package main

import (
	"bufio"
	"crypto/x509"
	"encoding/hex"
	"fmt"
	"os"
	"strings"
)

func certificates(list string) ([]*x509.Certificate, error) {
	var read []*x509.Certificate
	if list == "-" {
		return read, nil
	}
	for _, text := range strings.Split(list, ",") {
		der, err := hex.DecodeString(text)
		if err != nil {
			return nil, err
		}
		certificate, err := x509.ParseCertificate(der)
		if err != nil {
			return nil, fmt.Errorf("malformed certificate: %w", err)
		}
		read = append(read, certificate)
	}
	return read, nil
}

func pool(certificates []*x509.Certificate) *x509.CertPool {
	pool := x509.NewCertPool()
	for _, certificate := range certificates {
		pool.AddCert(certificate)
	}
	return pool
}

func judge(line string) error {
	fields := strings.Fields(line)
	var lists [3][]*x509.Certificate
	for i := range lists {
		read, err := certificates(fields[i+1])
		if err != nil {
			return err
		}
		lists[i] = read
	}
	options := x509.VerifyOptions{
		Intermediates: pool(lists[1]),
		Roots:         pool(lists[2]),
		KeyUsages:     []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	}
	if fields[0] != "-" {
		options.DNSName = fields[0]
		options.KeyUsages = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}
	}
	_, err := lists[0][0].Verify(options)
	return err
}

func main() {
	lines := bufio.NewScanner(os.Stdin)
	lines.Buffer(nil, 1<<20)
	for lines.Scan() {
		if err := judge(lines.Text()); err != nil {
			fmt.Println(strings.ReplaceAll(err.Error(), "\n", " "))
		} else {
			fmt.Println("ok")
		}
	}
}
